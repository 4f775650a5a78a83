// SPDX-License-Identifier: Apache-2.0

package config

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"
)

// newConfigDir returns a directory that only root can write. It contains the two PEM files that
// baseConfig refers to.
func newConfigDir(t *testing.T) string {
	t.Helper()
	dir := t.TempDir()
	for _, name := range []string{"ca.pem", "root.pem"} {
		writeFile(t, filepath.Join(dir, name), "x", 0o644)
	}
	return dir
}

func writeFile(t *testing.T, path, text string, mode os.FileMode) {
	t.Helper()
	if err := os.WriteFile(path, []byte(text), mode); err != nil {
		t.Fatal(err)
	}
	if err := os.Chmod(path, mode); err != nil {
		t.Fatal(err)
	}
}

const baseConfig = `[openbao]
addresses = ["https://spire.funlab.casa:8200"]
ca_file   = "DIR/ca.pem"
role      = "keylime"

[pki]
anchor = "DIR/root.pem"

[[certificate]]
name    = "verifier"
profile = "keylime-verifier"
common_name = "verifier.keylime.funlab.casa"
dns     = ["localhost"]
ip      = ["10.10.2.62", "127.0.0.1"]

[[certificate]]
name    = "tenant"
profile = "keylime-tenant"
common_name = "tenant.keylime.funlab.casa"

[certificate.service]
probe = "127.0.0.1:8881"
`

func loadText(t *testing.T, text string) (*Config, error) {
	t.Helper()
	dir := newConfigDir(t)
	path := filepath.Join(dir, "agent.toml")
	writeFile(t, path, strings.ReplaceAll(text, "DIR", dir), 0o644)
	return Load(path)
}

func TestLoadAppliesDefaults(t *testing.T) {
	c, err := loadText(t, baseConfig)
	if err != nil {
		t.Fatal(err)
	}
	verifier := c.Certificates[0]
	if c.TPM.Device != "/dev/tpmrm0" || c.OpenBao.AuthPath != "auth/tpm" || verifier.Path != "pki_int" ||
		verifier.TTL.Duration != 24*time.Hour || verifier.Anchor != c.PKI.Anchor {
		t.Errorf("defaults: %+v", c)
	}
	if c.Boot.Hold.Duration != 90*time.Second {
		t.Errorf("boot held for %s", c.Boot.Hold)
	}
	if c, err := loadText(t, baseConfig+"[boot]\nhold = \"0s\"\n"); err != nil || c.Boot.Hold.Duration != 0 {
		t.Errorf("hold of zero: %v", err)
	}
	if got := verifier.PKIRole("spire"); got != "spire.server" {
		t.Errorf("role %q", got)
	}
	if got := c.Certificates[1].PKIRole("spire"); got != "spire.client" {
		t.Errorf("role %q", got)
	}
}

// TestLoadHostIdentityKeys covers the settings that help to identify a host: wanted_name,
// ek_certificate and ek_intermediates.
func TestLoadHostIdentityKeys(t *testing.T) {
	c, err := loadText(t, strings.Replace(baseConfig, "[pki]", "wanted_name = \"spire\"\n[tpm]\nek_certificate = \"DIR/ca.pem\"\nek_intermediates = \"DIR/root.pem\"\n[pki]", 1))
	if err != nil {
		t.Fatal(err)
	}
	if c.OpenBao.WantedName != "spire" || !strings.HasSuffix(c.TPM.EKCertificate, "/ca.pem") || !strings.HasSuffix(c.TPM.EKIntermediates, "/root.pem") {
		t.Errorf("%+v, %+v", c.OpenBao, c.TPM)
	}
	if c, err = loadText(t, strings.Replace(baseConfig, "[pki]", "[tpm]\nek_certificate = \"none\"\n[pki]", 1)); err != nil || c.TPM.EKCertificate != NoEKCertificate {
		t.Errorf("%v", err)
	}
	if c, err = loadText(t, baseConfig); err != nil || c.TPM.EKCertificate != "" {
		t.Errorf("the default is %q (%v)", c.TPM.EKCertificate, err)
	}
}

const pushAgentConfig = `[openbao]
addresses = ["https://spire.funlab.casa:8200"]
ca_file   = "DIR/ca.pem"
role      = "keylime"

[pki]
anchor = "DIR/root.pem"

[[certificate]]
name    = "push-agent"
profile = "keylime-push-agent"
`

// TestPushAgentHasNoCertificate checks that a host with Keylime's push agent gets only the root CA.
// The host must not get a client certificate, because Keylime treats every client certificate as an
// administrator.
func TestPushAgentHasNoCertificate(t *testing.T) {
	c, err := loadText(t, pushAgentConfig)
	if err != nil {
		t.Fatal(err)
	}
	if got := c.Certificates[0]; got.Usage() != UsageRoot || got.Key != "" || got.TTL.Duration != 0 || got.Anchor != c.PKI.Anchor || got.Mode != "drop-in" {
		t.Errorf("%+v", got)
	}
	for extra, wantErr := range map[string]string{
		"common_name = \"agent.funlab.casa\"": "common_name is not supported", "dns = [\"x\"]": "dns is not supported", "ttl = \"24h\"": "ttl is not supported", "key = \"file\"": "key is not supported",
		"role = \"x\"": "role is not supported", "path = \"pki_int\"": "path is not supported", "ip = [\"192.0.2.1\"]": "ip is not supported", "uri = \"spiffe://x/y\"": "uri is not supported", "agents = [\"x\"]": "agents is not supported",
		"[[certificate]]\nname = \"tenant\"\nprofile = \"keylime-tenant\"\ncommon_name = \"t.x\"":                                                                                           "keylime-tenant cannot be used together with keylime-push-agent",
		"[[certificate]]\nname = \"v\"\nprofile = \"keylime-verifier\"\ncommon_name = \"t.x\"\n[[certificate]]\nname = \"c\"\nprofile = \"keylime-verifier-client\"\ncommon_name = \"t.x\"": "keylime-verifier-client cannot be used together with",
		"[[certificate]]\nname = \"agent\"\nprofile = \"keylime-agent\"\ncommon_name = \"t.x\"":                                                                                             "keylime-push-agent cannot be used together with keylime-agent",
		"[[certificate]]\nname = \"root\"\nprofile = \"keylime-registrar\"\ncommon_name = \"t.x\"":                                                                                          `name = "root"`,
	} {
		_, err := loadText(t, pushAgentConfig+extra+"\n")
		var e *Error
		if !errors.As(err, &e) || !strings.Contains(e.Error(), wantErr) || e.Hint == "" || e.Line == 0 {
			t.Errorf("%s: %v", extra, err)
		}
	}
	if _, err := loadText(t, pushAgentConfig+"[[certificate]]\nname = \"registrar\"\nprofile = \"keylime-registrar\"\ncommon_name = \"r.x\"\n"); err != nil {
		t.Errorf("with a server certificate: %v", err)
	}
}

// TestErrorsIncludeLineAndHint changes one line of a valid file in each case, and checks the
// error's message, line number and hint.
func TestErrorsIncludeLineAndHint(t *testing.T) {
	for _, tc := range []struct {
		name, old, new string
		wantLine       int
		wantErr        string
	}{
		{"syntax", `role      = "keylime"`, `role = keylime`, 4, "expected value"},
		{"unknown key", `role      = "keylime"`, `rolle = "keylime"`, 4, `unknown key "openbao.rolle"`},
		{"skip verification", `role      = "keylime"`, "role = \"keylime\"\ninsecure_skip_verify = true", 5, "unknown key"},
		{"unknown table", "[pki]", "[pkii]", 6, "unknown key"},
		{"key of another table", `name    = "tenant"`, "name = \"tenant\"\nsink = \"file\"", 18, "unknown key"},
		{"mode", `name    = "tenant"`, "name = \"tenant\"\nmode = \"append\"", 18, `mode = "append"`},
		{"certificate of a push agent", `"keylime-verifier"`, `"keylime-push-agent"`, 12, "common_name is not supported in a table without a certificate"},
		{"no address", `["https://spire.funlab.casa:8200"]`, `[]`, 2, "the address of OpenBao is missing"},
		{"OpenBao's login listener", "[openbao]\naddresses = [\"https://spire.funlab.casa:8200\"]", "[[certificate]]\nname = \"bao\"\nprofile = \"openbao\"\n[openbao]\naddresses = [\"https://127.0.0.1:8300\"]", 1, "hosts log in to OpenBao"},
		{"plain http", `https://spire`, `http://spire`, 2, "must have the form https"},
		{"no role", `role      = "keylime"`, ``, 1, "role is missing"},
		{"no CA", `DIR/ca.pem`, `DIR/none.pem`, 3, "no such file"},
		{"relative anchor", `DIR/root.pem`, `root.pem`, 7, "not an absolute path"},
		{"profile", `"keylime-tenant"`, `"jabberd"`, 18, `unknown profile jabberd`},
		{"duplicate name", `name    = "tenant"`, `name = "verifier"`, 17, "duplicate name"},
		{"name of the bundle", `name    = "tenant"`, `name = "ca"`, 17, "name ="},
		{"duplicate profile", `"keylime-tenant"`, `"keylime-verifier"`, 18, "duplicate profile"},
		{"verifier client without verifier", `"keylime-verifier"`, `"keylime-verifier-client"`, 9, "requires keylime-verifier"},
		{"duplicate DNS name", `["localhost"]`, `["localhost", "localhost"]`, 13, "dns name"},
		{"too many names", `["localhost"]`, `["a` + strings.Repeat(`", "a`, 32) + `"]`, 13, "more than 32"},
		{"name is a path", `name    = "tenant"`, `name = "../x"`, 17, "name ="},
		{"wildcard", `"tenant.keylime`, `"*.keylime`, 19, "common_name"},
		{"wildcard SAN", `["localhost"]`, `["*.localhost"]`, 13, "dns name"},
		{"e-mail SAN", `["localhost"]`, `["root@localhost"]`, 13, "dns name"},
		{"unspecified address", `"10.10.2.62", `, `"0.0.0.0", `, 14, `"0.0.0.0" is not`},
		{"bad address", `"10.10.2.62"`, `"10.10.2.620"`, 14, `"10.10.2.620" is not`},
		{"unknown key mode", `name    = "tenant"`, "name = \"tenant\"\nkey = \"usb\"", 18, `key = "usb"`},
		{"key in the TPM for a Python program", `name    = "tenant"`, "name = \"tenant\"\nkey = \"tpm\"", 18, "1.3 or newer"},
		{"key in the TPM for the Rust agent", `profile = "keylime-tenant"`, "profile = \"keylime-agent\"\nkey = \"tpm\"", 19, "Rust agent"},
		{"Rust agent that loads TSS2", `profile = "keylime-tenant"`, "profile = \"keylime-agent\"\nloads_tss2 = true", 19, "loads_tss2"},
		{"ttl", `name    = "tenant"`, "name = \"tenant\"\nttl = \"1m\"", 18, "ttl ="},
		{"uri", `name    = "tenant"`, "name = \"tenant\"\nuri = \"http://x\"", 18, "uri ="},
		{"name of the clients' bundle", `name    = "tenant"`, `name = "clients-ca"`, 17, "name ="},
		{"missing client CA", "[pki]", "[keylime]\nclient_ca = \"DIR/none.pem\"\n[pki]", 7, "no such file"},
		{"hold too long", "[pki]", "[boot]\nhold = \"9m\"\n[pki]", 7, "hold ="},
		{"negative hold", "[pki]", "[boot]\nhold = \"-1s\"\n[pki]", 7, "hold ="},
		{"relative servers' CA", "[pki]", "[keylime]\nserver_ca = \"ca.pem\"\n[pki]", 7, "not an absolute path"},
		{"relative bundle", `name    = "tenant"`, "name = \"tenant\"\nbundle_file = \"ca.pem\"", 18, "bundle_file ="},
		{"bundle in a reserved directory", `name    = "tenant"`, "name = \"tenant\"\nbundle_file = \"/etc/keylime/certs/ca.crt\"", 18, "reserved for omen-agent"},
		{"bundle path with dot-dot", `name    = "tenant"`, "name = \"tenant\"\nbundle_file = \"/etc/x/../y/ca.pem\"", 18, "bundle_file ="},
		{"two bundles, one file", `name    = "tenant"`, "name = \"tenant\"\nuri = \"spiffe://x/y\"\nbundle_file = \"/etc/x/ca\"\nspiffe_bundle_file = \"/etc/x/ca\"", 20, "duplicate path"},
		{"SPIFFE bundle without uri", `name    = "tenant"`, "name = \"tenant\"\nspiffe_bundle_file = \"/etc/x/b.json\"", 18, "requires uri"},
		{"probe", `probe = "127.0.0.1:8881"`, `probe = "127.0.0.1"`, 22, "probe ="},
		{"relative start", `probe = "127.0.0.1:8881"`, `start = ["keylime_verifier"]`, 22, "start ="},
		{"start without pid file", `probe = "127.0.0.1:8881"`, `start = ["/bin/keylime_verifier"]`, 21, "requires pid_file"},
		{"device", "[pki]", "[tpm]\ndevice = \"tpm0\"\n[pki]", 7, "device ="},
		{"wanted name with a dot", `role      = "keylime"`, "role = \"keylime\"\nwanted_name = \"spire.funlab.casa\"", 5, "wanted_name ="},
		{"wanted name root", `role      = "keylime"`, "role = \"keylime\"\nwanted_name = \"root\"", 5, "wanted_name ="},
		{"wanted name with an underscore", `role      = "keylime"`, "role = \"keylime\"\nwanted_name = \"spi_re\"", 5, "wanted_name ="},
		{"EK certificate", "[pki]", "[tpm]\nek_certificate = \"DIR/none.pem\"\n[pki]", 7, "no such file"},
		{"EK certificate NONE", "[pki]", "[tpm]\nek_certificate = \"NONE\"\n[pki]", 7, "not an absolute path"},
		{"EK intermediates", "[pki]", "[tpm]\nek_intermediates = \"inner.pem\"\n[pki]", 7, "not an absolute path"},
		{"no EK certificate, but intermediates", "[pki]", "[tpm]\nek_certificate = \"none\"\nek_intermediates = \"DIR/ca.pem\"\n[pki]", 8, "together with ek_certificate"},
		{"ek", "[pki]", "[tpm]\nek = \"rsa1024\"\n[pki]", 7, "ek ="},
	} {
		t.Run(tc.name, func(t *testing.T) {
			_, err := loadText(t, strings.Replace(baseConfig, tc.old, tc.new, 1))
			var e *Error
			if !errors.As(err, &e) {
				t.Fatalf("got %v", err)
			}
			if e.Line != tc.wantLine && tc.wantLine != 0 || !strings.Contains(e.Error(), tc.wantErr) || e.Hint == "" {
				t.Errorf("line %d: %v (hint %q), want line %d with %q", e.Line, e, e.Hint, tc.wantLine, tc.wantErr)
			}
		})
	}
}

func TestLoadRejectsUntrustedOrUnreadableFile(t *testing.T) {
	dir := newConfigDir(t)
	path := filepath.Join(dir, "agent.toml")
	text := strings.ReplaceAll(baseConfig, "DIR", dir)
	wantError := func(description string) {
		t.Helper()
		if _, err := Load(path); err == nil {
			t.Errorf("%s: loaded", description)
		} else if !strings.Contains(err.Error(), dir) {
			t.Errorf("%s: %v does not say which file", description, err)
		}
	}
	wantError("absent")
	writeFile(t, path, text, 0o666)
	wantError("world-writable file")
	writeFile(t, path, text, 0o644)
	if err := os.Chmod(dir, 0o777); err != nil {
		t.Fatal(err)
	}
	wantError("world-writable directory")
	if err := os.Chmod(dir, 0o755); err != nil {
		t.Fatal(err)
	}
	if _, err := Load(path); err != nil {
		t.Errorf("good file: %v", err)
	}
	writeFile(t, path, strings.Repeat("#", maxFileSize+1), 0o644)
	wantError("too large")
	var tooLarge *Error
	if _, err := Load(path); !errors.As(err, &tooLarge) || !strings.HasPrefix(tooLarge.Hint, "shorten") {
		t.Errorf("too large: %#v", err)
	}
	if err := os.Remove(path); err != nil {
		t.Fatal(err)
	}
	if err := os.Mkdir(path, 0o755); err != nil {
		t.Fatal(err)
	}
	wantError("a directory")
}

func FuzzParse(f *testing.F) {
	f.Add([]byte(baseConfig))
	f.Add([]byte("[[certificate]]\n[certificate.service]\nstart=[]\n"))
	f.Fuzz(func(t *testing.T, text []byte) {
		c, err := parse("agent.toml", text)
		if (c == nil) == (err == nil) {
			t.Fatalf("%v, %v", c, err)
		}
	})
}

func TestFileWithOnlyTPMTableNamesTheJoin(t *testing.T) {
	_, err := loadText(t, "[tpm]\ndevice = \"/dev/tpmrm0\"\n")
	if e, ok := errors.AsType[*Error](err); !ok || !strings.Contains(e.Error(), "has not joined") || !strings.Contains(e.Hint, `"omen apply HOST"`) {
		t.Errorf("got %#v", err)
	}
}
