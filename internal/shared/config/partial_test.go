// SPDX-License-Identifier: Apache-2.0

package config

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

func loadPartialText(t *testing.T, text string) (*Config, []error) {
	t.Helper()
	dir := newConfigDir(t)
	path := filepath.Join(dir, "agent.toml")
	writeFile(t, path, strings.ReplaceAll(text, "DIR", dir), 0o644)
	return LoadPartial(path)
}

// TestLoadPartialKeepsValidParts checks that LoadPartial returns the valid tables and an error for
// each invalid table.
func TestLoadPartialKeepsValidParts(t *testing.T) {
	if c, errs := loadPartialText(t, baseConfig); len(errs) != 0 || len(c.Certificates) != 2 || c.OpenBao.CAFile == "" {
		t.Fatalf("valid configuration: %v, %+v", errs, c)
	}
	invalidConfig := strings.NewReplacer(`ca_file   = "DIR/ca.pem"`, `ca_file = "DIR/none.pem"`+"\nskip_verify = true", `"tenant.keylime.funlab.casa"`, `"*.funlab.casa"`).Replace(baseConfig)
	c, errs := loadPartialText(t, invalidConfig)
	if len(errs) != 3 || len(c.Certificates) != 1 || c.Certificates[0].Name != "verifier" || len(c.OpenBao.Addresses) != 1 || c.OpenBao.CAFile != "" {
		t.Errorf("%v, %+v", errs, c)
	}
	for i, want := range []string{"skip_verify", "ca_file", "common_name"} {
		var e *Error
		if !errors.As(errs[i], &e) || e.Line == 0 || e.Hint == "" || !strings.Contains(e.Error(), want) {
			t.Errorf("fault %d: %v", i, errs[i])
		}
	}
	for name, text := range map[string]string{
		"invalid TOML": "[", "no certificate": "[tpm]\n", "duplicate name": baseConfig + strings.ReplaceAll(baseConfig[strings.Index(baseConfig, "[[cert"):strings.Index(baseConfig, "[[certificate]]\nname    = \"tenant\"")], "keylime-verifier", "keylime-registrar"),
	} {
		if c, errs := loadPartialText(t, text); len(errs) == 0 || c.TPM.Device != "/dev/tpmrm0" {
			t.Errorf("%s: %v, %+v", name, errs, c)
		}
	}
	if c, errs := LoadPartial(filepath.Join(t.TempDir(), "absent.toml")); len(errs) != 1 || c.TPM.Device == "" {
		t.Errorf("absent: %v, %+v", errs, c)
	}
}

func TestLoadPartialFailsWheneverLoadFails(t *testing.T) {
	for _, tc := range [][2]string{
		{`"https://spire`, `"http://spire`}, {`role      = "keylime"`, ""}, {"[pki]", "[tpm]\nek = \"rsa\"\n[pki]"}, {"[pki]", "[seal]\npcrs = [23]\n[pki]"},
		{`"DIR/root.pem"`, `"root.pem"`}, {"[pki]", "[keylime]\nreaders = [\"x\"]\n[pki]"}, {"[pki]", "[keylime]\nclient_ca = \"/none\"\n[pki]"},
		{`"keylime-tenant"`, `"keylime-verifier"`}, {`name    = "tenant"`, `name    = "tenant"` + "\nbundle_file = \"/etc/x\"\nttl = \"1m\""},
	} {
		text := strings.Replace(baseConfig, tc[0], tc[1], 1)
		_, loadErr := loadText(t, text)
		if _, errs := loadPartialText(t, text); loadErr == nil || len(errs) == 0 {
			t.Errorf("%q: %v, %v", tc[1], loadErr, errs)
		}
	}
}

// TestLoadPartialReportsProfileFilePath checks that LoadPartial reports an invalid profile with the
// name of its file, as Load does. This must work even though LoadPartial drops the certificate that
// uses the profile.
func TestLoadPartialReportsProfileFilePath(t *testing.T) {
	_, dir, _ := loadWithPrograms(t, map[string]string{"shop.toml": "key = \"usb\"\n"}, "\n[[certificate]]\nname = \"shop\"\nprofile = \"shop\"\n")
	c, errs := LoadPartial(dir + "/agent.toml")
	if len(c.Certificates) != 2 || len(errs) != 1 || !strings.Contains(errs[0].Error(), "/programs/shop.toml:1") {
		t.Errorf("%d certificates, faults %v", len(c.Certificates), errs)
	}
}

// TestSharedDirIsRejectedAsFile covers a shared directory such as /tmp that is configured instead
// of a file. The hint must not suggest a chmod, which would lock other users out of the directory.
func TestSharedDirIsRejectedAsFile(t *testing.T) {
	sharedDir := newConfigDir(t)
	if err := os.Chmod(sharedDir, 0o777|os.ModeSticky); err != nil {
		t.Fatal(err)
	}
	verr := checkTrustedFile(newErrorFunc("openbao", 0), "ca_file", &sharedDir, fileRequired, "name a file")
	if verr == nil || verr.hint != "name a file" || !strings.Contains(verr.err.Error(), "is not a file") {
		t.Errorf("as ca_file: %+v", verr)
	}
	if (&Certificate{Service: Service{Reload: []string{sharedDir}}}).checkService(0) == nil {
		t.Error("it is accepted as a reload command")
	}
}
