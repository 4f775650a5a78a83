// SPDX-License-Identifier: Apache-2.0

package config

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

func sound(t *testing.T, text string) (*Config, []error) {
	t.Helper()
	dir := folder(t)
	path := filepath.Join(dir, "agent.toml")
	write(t, path, strings.ReplaceAll(text, "DIR", dir), 0o644)
	return Sound(path)
}

// TestSound keeps what is right, and names all that is not.
func TestSound(t *testing.T) {
	if c, faults := sound(t, spire); len(faults) != 0 || len(c.Certificates) != 2 || c.OpenBao.CAFile == "" {
		t.Fatalf("a good one: %v, %+v", faults, c)
	}
	bent := strings.NewReplacer(`ca_file   = "DIR/ca.pem"`, `ca_file = "DIR/none.pem"`+"\nskip_verify = true", `"tenant.keylime.funlab.casa"`, `"*.funlab.casa"`).Replace(spire)
	c, faults := sound(t, bent)
	if len(faults) != 3 || len(c.Certificates) != 1 || c.Certificates[0].Name != "verifier" || len(c.OpenBao.Addresses) != 1 || c.OpenBao.CAFile != "" {
		t.Errorf("%v, %+v", faults, c)
	}
	for i, want := range []string{"skip_verify", "ca_file", "common_name"} {
		var e *Error
		if !errors.As(faults[i], &e) || e.Line == 0 || e.Hint == "" || !strings.Contains(e.Error(), want) {
			t.Errorf("fault %d: %v", i, faults[i])
		}
	}
	for name, text := range map[string]string{
		"no TOML": "[", "no certificate": "[tpm]\n", "two of a name": spire + strings.ReplaceAll(spire[strings.Index(spire, "[[cert"):strings.Index(spire, "[[certificate]]\nname    = \"tenant\"")], "keylime-verifier", "keylime-registrar"),
	} {
		if c, faults := sound(t, text); len(faults) == 0 || c.TPM.Device != "/dev/tpmrm0" {
			t.Errorf("%s: %v, %+v", name, faults, c)
		}
	}
	if c, faults := Sound(filepath.Join(t.TempDir(), "absent.toml")); len(faults) != 1 || c.TPM.Device == "" {
		t.Errorf("absent: %v, %+v", faults, c)
	}
}

// TestSoundFindsWhatLoadRefuses: none is sound that is not right.
func TestSoundFindsWhatLoadRefuses(t *testing.T) {
	for _, row := range [][2]string{
		{`"https://spire`, `"http://spire`}, {`role      = "keylime"`, ""}, {"[pki]", "[tpm]\nek = \"rsa\"\n[pki]"}, {"[pki]", "[seal]\npcrs = [23]\n[pki]"},
		{`"DIR/root.pem"`, `"root.pem"`}, {"[pki]", "[keylime]\nreaders = [\"x\"]\n[pki]"}, {"[pki]", "[keylime]\nclient_ca = \"/none\"\n[pki]"},
		{`"keylime-tenant"`, `"keylime-verifier"`}, {`name    = "tenant"`, `name    = "tenant"` + "\nbundle_file = \"/etc/x\"\nttl = \"1m\""},
	} {
		text := strings.Replace(spire, row[0], row[1], 1)
		_, loadErr := load(t, text)
		if _, faults := sound(t, text); loadErr == nil || len(faults) == 0 {
			t.Errorf("%q: %v, %v", row[1], loadErr, faults)
		}
	}
}

// Sound names the data file of a fault as Load does, although it removes that certificate.
func TestSoundNamesTheDataFile(t *testing.T) {
	_, dir, _ := withPrograms(t, map[string]string{"shop.toml": "key = \"usb\"\n"}, "\n[[certificate]]\nname = \"shop\"\nprofile = \"shop\"\n")
	c, faults := Sound(dir + "/agent.toml")
	if len(c.Certificates) != 2 || len(faults) != 1 || !strings.Contains(faults[0].Error(), "/programs/shop.toml:1") {
		t.Errorf("%d certificates, faults %v", len(c.Certificates), faults)
	}
}

// The remedy for a shared folder in the place of a file must not be to close it to its users.
func TestSharedFolderIsNotAFile(t *testing.T) {
	shared := folder(t)
	if err := os.Chmod(shared, 0o777|os.ModeSticky); err != nil {
		t.Fatal(err)
	}
	f := in("openbao", 0).file("ca_file", &shared, required, "name a file")
	if f == nil || f.hint != "name a file" || !strings.Contains(f.err.Error(), "is not a file") {
		t.Errorf("as ca_file: %+v", f)
	}
	if (Service{Reload: []string{shared}}).check(0) == nil {
		t.Error("it is accepted as a reload command")
	}
}
