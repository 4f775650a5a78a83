// SPDX-License-Identifier: Apache-2.0

package config

import (
	"net/netip"
	"slices"
	"strings"
	"testing"
	"time"

	"funlab.casa/omen/internal/system/probe"
)

// TestLoadNormalizesValues checks that alternative spellings of a value are accepted and converted
// to one canonical format.
func TestLoadNormalizesValues(t *testing.T) {
	text := strings.NewReplacer(
		`"tenant.keylime.funlab.casa"`, "\"Tenant.Keylime.FunLab.casa.\"\nttl = \"7d\"", `["localhost"]`, `"LOCALHOST"`, `"127.0.0.1"]`, `"[::1]"]`,
		`"127.0.0.1:8881"`, `"[::1]:8881"`, `[pki]`, "[metrics]\nlisten = \"localhost:9464\"\n[pki]\npath = \"pki_hosts/\"",
		`["https://spire.funlab.casa:8200"]`, "\"https://spire.funlab.casa:8200\"\u00a0",
	).Replace(baseConfig) + strings.NewReplacer(`"/etc/nginx/omen"`, `"/etc//nginx/omen/"`, `"root:www-data"`, `"web@funlab.casa:domain users"`, `"0640"`, `"640"`, `"nginx.service"`, `"postgresql@15-main"`,
		`"127.0.0.1:443"`, `"postgres://db:5432"`).Replace(webTable)
	for name, text := range map[string]string{"": text, "with BOM and CRLF": "\ufeff" + strings.ReplaceAll(text, "\n", "\r\n")} {
		c, err := loadText(t, text)
		if err != nil {
			t.Fatalf("%s: %v", name, err)
		}
		verifier, tenant, webCert := c.Certificates[0], c.Certificates[1], c.Certificates[2]
		if tenant.CommonName != "tenant.keylime.funlab.casa" || tenant.TTL.Duration != 7*24*time.Hour || tenant.Service.Probe != "[::1]:8881" || webCert.Files.Folder != "/etc/nginx/omen" ||
			webCert.Path != "pki_hosts" || webCert.Service.Unit != "postgresql@15-main.service" || webCert.Files.Mode() != 0o640 {
			t.Errorf("%s: %+v", name, c.Certificates)
		}
		if !slices.Equal(verifier.IP, []netip.Addr{netip.MustParseAddr("10.10.2.62"), netip.IPv6Loopback()}) || c.Metrics.Listen != "127.0.0.1:9464" || verifier.DNS[0] != "localhost" {
			t.Errorf("%s: %v, %v, %s", name, verifier.IP, verifier.DNS, c.Metrics.Listen)
		}
	}
}

// TestProbeSchemesAreAccepted checks that the probe setting accepts the protocol prefixes of
// package internal/system/probe.
func TestProbeSchemesAreAccepted(t *testing.T) {
	for _, scheme := range []string{probe.Proxy, probe.Postgres, probe.SMTP, probe.MySQL} {
		c, err := loadText(t, baseConfig+strings.Replace(webTable, `"127.0.0.1:443"`, `"`+scheme+`[::1]:443"`, 1))
		if err != nil || c.Certificates[2].Service.Probe != scheme+"[::1]:443" {
			t.Errorf("%s: %v", scheme, err)
		}
	}
}

// TestSignalAndOwnerAreNormalized checks that signal and owner accept the spellings that operators
// know from systemd and chown.
func TestSignalAndOwnerAreNormalized(t *testing.T) {
	for _, signal := range []string{"HUP", "SIGHUP", "hup"} {
		c, err := loadText(t, baseConfig+strings.NewReplacer(`"root:www-data"`, `"www-data:"`, `unit = "nginx.service"`, `signal = "`+signal+`"
pid_file = "/run/nginx.pid"
program = "nginx"`).Replace(webTable))
		if err != nil {
			t.Errorf("%s: %v", signal, err)
		} else if webCert := c.Certificates[2]; webCert.Service.Signal != "HUP" || webCert.Files.Owner != "www-data" {
			t.Errorf("%s: %+v", signal, webCert)
		}
	}
}

// TestErrorsExplainInvalidValue checks that each error states what exactly is wrong with the value.
func TestErrorsExplainInvalidValue(t *testing.T) {
	for _, tc := range []struct{ old, new, wantErr string }{
		{`"tenant.keylime`, `"tenant_1.keylime`, `common_name = "tenant_1.keylime.funlab.casa": '_' is not allowed`},
		{`["localhost"]`, `["müller.test"]`, `dns name "müller.test": 'ü' is not allowed`},
		{`["localhost"]`, `["10.0.0.1"]`, "it is an IP address, which belongs under ip"},
		{`["localhost"]`, `["-a.test"]`, "begin or end with a hyphen"},
		{`"127.0.0.1:8881"`, `"::1:8881"`, "needs brackets"},
		{`"127.0.0.1:8881"`, `"localhost"`, "the port is missing"},
		{`"127.0.0.1:8881"`, `"https://localhost:8881"`, "the only supported prefixes are proxy://, postgres://, smtp://, mysql://, nats://"},
		{`probe =`, "user = \":keylime\"\nprobe =", "the name is missing"},
		{`["localhost"]`, `["müller.test"]`, "starts with xn--"},
		{`"127.0.0.1:8881"`, `"*:8881"`, `"*" is neither a host name nor an address`},
		{`"127.0.0.1:8881"`, `"localhost:88810"`, `"88810" is not a port`},
		{`"127.0.0.1:8881"`, `"localhost: 8881"`, `" 8881" is not a port`},
		{`"127.0.0.1:8881"`, `8881`, `:22: probe must be a string in quotes`},
		{`probe =`, "start = \"/bin/a b\"\nprobe =", `:22: start must be a list, such as ["a", "b"]`},
		{`"127.0.0.1"]`, `"::1%lo"]`, `"::1%lo" has a zone`},
		{`"127.0.0.1"]`, `"10.0.0.0/8"]`, `"10.0.0.0/8" is not an IP address`},
		{`"127.0.0.1"]`, `"0.0.0.0"]`, `"0.0.0.0" is not the address of a host`},
		{`https://spire`, `https://bücher`, "xn--"},
		{`probe =`, "user = \"-x\"\nprobe =", `"-x" is not a valid user`},
		{`name    = "tenant"`, "name = \"tenant\"\nttl = \"1 fortnight\"", `"1 fortnight" is not a duration`},
		{`name    = "tenant"`, "name = \"tenant\"\nttl = 86400", "is not a duration"},
	} {
		if _, err := loadText(t, strings.Replace(baseConfig, tc.old, tc.new, 1)); err == nil || !strings.Contains(err.Error(), tc.wantErr) {
			t.Errorf("%s: %v", tc.new, err)
		}
	}
}
