// SPDX-License-Identifier: Apache-2.0

package config

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

const webTable = `
[[certificate]]
name = "web"
profile = "general"
usage = "server"
common_name = "web.example"
[certificate.files]
folder = "/etc/nginx/omen"
combined = "web.pem"
owner = "root:www-data"
key_mode = "0640"
[certificate.service]
unit = "nginx.service"
action = "reload"
probe = "127.0.0.1:443"
`

func TestGeneralProfileDefaults(t *testing.T) {
	c, err := loadText(t, baseConfig+webTable+strings.NewReplacer(`"web"`, `"spire"`, "/etc/nginx", "/etc/spire", `"server"`, `"client"`, "probe", "# probe").Replace(webTable))
	if err != nil {
		t.Fatal(err)
	}
	serverCert, clientCert := c.Certificates[2], c.Certificates[3]
	if serverCert.PKIRole("h") != "h.server" || clientCert.PKIRole("h") != "h.client" || serverCert.Files.Mode() != 0o640 || serverCert.Key != "sealed" || serverCert.Mode != "" {
		t.Errorf("%+v %+v", serverCert, clientCert)
	}
	for text, want := range map[string]string{
		"": ActionNone, `unit = "a.service"`: ActionRestart, `reload = ["/bin/true"]`: ActionReload, "signal = \"HUP\"\npid_file = \"/run/a.pid\"\nprogram = \"a\"": ActionReload,
	} {
		head, _, _ := strings.Cut(webTable, "unit =")
		c, err := loadText(t, baseConfig+head+text+"\n")
		if err != nil || c.Certificates[2].Service.Action != want {
			t.Errorf("%q: %v, want %s", text, err, want)
		}
	}
}

func TestGeneralProfileRejectsInvalidKeys(t *testing.T) {
	for _, tc := range []struct{ from, to, wantKey string }{
		{`"server"`, `"root"`, "usage"},
		{`usage = "server"`, "", "usage"},
		{`name = "web"`, `name = "keylime"`, "name"},
		{`usage =`, "mode = \"edit\"\nusage =", "mode"},
		{`usage =`, "agents = [\"x\"]\nusage =", "agents"},
		{`usage =`, "agent_version = \"0.2.9\"\nusage =", "agent_version"},
		{"/etc/nginx/omen", "omen", "folder"},
		{"/etc/nginx/omen", "/omen", "folder"},
		{"/etc/nginx/omen", "/etc/", "folder"},
		{"/etc/nginx/omen", "/etc/keylime/certs", "folder"},
		{"/etc/nginx/omen", "/var/lib/omen-agent/state", "folder"},
		{`"web.pem"`, `"a/b"`, "combined"},
		{`"web.pem"`, `"web.crt"`, "combined"},
		{`"web.pem"`, `"x.sealed"`, "combined"},
		{`"web.pem"`, `"web.bundle.pem"`, "combined"},
		{`"web.pem"`, `"web.bundle.json"`, "combined"},
		{"combined =", "leaf = \"web.bundle.pem\"\ncombined =", "leaf"},
		{"combined =", "ca = \"web.key\"\ncombined =", "ca"},
		{"combined =", "ca = \".omen-manifest\"\ncombined =", "ca"},
		{`"web.pem"`, "\"a\"\nleaf = \"a\"", "leaf"},
		{`"0640"`, `"0644"`, "key_mode"},
		{"root:www-data", ":root", "owner"},
		{"combined =", "pkcs12 =", "pkcs12"},
		{"combined =", "pkcs12_password_file = \"DIR/ca.pem\"\npkcs12 =", "pkcs12_password_file"},
		{`"reload"`, `"kill"`, "action"},
		{`unit = "nginx.service"`, "", "action"},
		{`action = "reload"`, "action = \"none\"\nreload = [\"/bin/true\"]", "action"},
		{`action = "reload"`, `reload = ["true"]`, "reload"},
		{`action = "reload"`, `signal = "HUP"`, "signal"},
		{`unit = "nginx.service"`, `signal = "KILL"`, "signal"},
		{`unit = "nginx.service"`, `signal = "HUP"`, "signal"},
		{`"server"`, `"client"`, "probe"},
	} {
		if !strings.Contains(webTable, tc.from) {
			t.Fatalf("the table does not contain %s", tc.from)
		}
		_, err := loadText(t, baseConfig+strings.Replace(webTable, tc.from, tc.to, 1))
		if err == nil || !strings.Contains(err.Error(), tc.wantKey) {
			t.Errorf("%s → %s: %v, want one about %s", tc.from, tc.to, err, tc.wantKey)
		}
	}
	for _, keys := range []string{"usage = \"server\"", "[certificate.files]\nfolder = \"/etc/a/b\"", "[certificate.service]\naction = \"reload\"", "[certificate.service]\nprogram = \"a\""} {
		head, _, _ := strings.Cut(baseConfig, "[certificate.service]")
		if _, err := loadText(t, head+keys+"\n"); err == nil {
			t.Errorf("accepted for Keylime: %s", keys)
		}
	}
	secondTable := strings.Replace(webTable, `"web"`, `"other"`, 1)
	if _, err := loadText(t, baseConfig+webTable+secondTable); err == nil || !strings.Contains(err.Error(), "directories") {
		t.Errorf("two certificates in one directory: %v", err)
	}
}

// TestFileNameWithSlashIsRejected covers a program that expects a file in a different directory.
func TestFileNameWithSlashIsRejected(t *testing.T) {
	for name, hint := range map[string]string{
		"/etc/pki/tls/private/web.pem": "finds the file at /etc/nginx/omen/web.pem",
		"private/web.pem":              "use a file name without a directory",
	} {
		_, err := loadText(t, baseConfig+strings.Replace(webTable, `"web.pem"`, `"`+name+`"`, 1))
		var e *Error
		if !errors.As(err, &e) || !strings.Contains(e.Hint, hint) {
			t.Errorf("%s: %v, want the hint %q", name, err, hint)
		}
	}
}

// The PKCS#12 password file must be readable only by root, and the key must not be TPM-resident.
func TestPKCS12Validation(t *testing.T) {
	file := filepath.Join(t.TempDir(), "password")
	text := strings.Replace(webTable, "combined =", "pkcs12_password_file = \""+file+"\"\npkcs12 =", 1)
	for mode, wantOK := range map[os.FileMode]bool{0o600: true, 0o640: false} {
		writeFile(t, file, "secret", mode)
		if _, err := loadText(t, baseConfig+text); (err == nil) != wantOK {
			t.Errorf("mode %o: %v", mode, err)
		}
	}
	withTPMKey := strings.Replace(text, "usage =", "key = \"tpm\"\nloads_tss2 = true\nusage =", 1)
	writeFile(t, file, "secret", 0o600)
	if _, err := loadText(t, baseConfig+withTPMKey); err == nil || !strings.Contains(err.Error(), "PKCS#12") {
		t.Errorf("PKCS#12 of a key in the TPM: %v", err)
	}
}
