// SPDX-License-Identifier: Apache-2.0

package config

import (
	"errors"
	"os"
	"reflect"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"funlab.casa/omen/internal/testutil/must"
)

// minimalTable is a [[certificate]] table that relies on a program profile for everything but its
// name and common name.
const minimalTable = "\n[[certificate]]\nname = \"NAME\"\nprofile = \"NAME\"\ncommon_name = \"web.example\"\n"

// loadProfile loads a certificate that uses the given profile, with extra appended to its table.
func loadProfile(t *testing.T, profile, extra string) *Certificate {
	t.Helper()
	c, err := loadText(t, baseConfig+strings.ReplaceAll(minimalTable, "NAME", profile)+extra)
	if err != nil {
		t.Fatalf("%s: %v", profile, err)
	}
	return &c.Certificates[2]
}

// TestBuiltInProfileExpandsToGeneral checks that Load converts a built-in profile to the "general"
// profile, and fills in the program's settings.
func TestBuiltInProfileExpandsToGeneral(t *testing.T) {
	for profile, want := range map[string]struct {
		files      Files
		service    Service
		linesToAdd string
	}{
		"nginx": {
			Files{Folder: "/etc/nginx/omen", Combined: "nginx.pem"}, Service{Unit: "nginx.service", Probe: "127.0.0.1:443", Action: ActionReload},
			"ssl_certificate     /etc/nginx/omen/nginx.pem;\nssl_certificate_key /etc/nginx/omen/nginx.pem;",
		},
		"apache": {
			Files{Folder: "/etc/apache2/omen", Combined: "apache.pem"}, Service{Unit: "apache2.service", Probe: "127.0.0.1:443", Action: ActionReload},
			"SSLCertificateFile    /etc/apache2/omen/apache.pem\nSSLCertificateKeyFile /etc/apache2/omen/apache.pem",
		},
		"haproxy": {
			Files{Folder: "/etc/haproxy/omen", Combined: "haproxy.pem"}, Service{Unit: "haproxy.service", Probe: "127.0.0.1:443", Action: ActionReload},
			"bind :443 ssl crt /etc/haproxy/omen/haproxy.pem",
		},
		"postgresql": {
			Files{Folder: "/etc/ssl/postgresql", Owner: "postgres:postgres"}, Service{Unit: "postgresql", Probe: "postgres://127.0.0.1:5432", Action: ActionReload},
			"ssl_cert_file = '/etc/ssl/postgresql/postgresql.crt'\nssl_key_file  = '/etc/ssl/postgresql/postgresql.key'",
		},
	} {
		c := loadProfile(t, profile, "")
		if profile == "postgresql" { // the exact unit depends on this machine's clusters
			c.Service.Unit, _, _ = strings.Cut(strings.TrimSuffix(c.Service.Unit, ".service"), "@")
		}
		if diff := cmp.Diff(want.files, c.Files) + cmp.Diff(want.service, c.Service); diff != "" {
			t.Errorf("%s: %s", profile, diff)
		}
		if c.Profile != General || c.ProfileName() != profile || c.Usage() != UsageServer || c.Key != "sealed" {
			t.Errorf("%s: %+v", profile, c)
		}
		if !strings.HasSuffix(c.LinesToAdd(), ":\n"+want.linesToAdd) {
			t.Errorf("%s: %s", profile, c.LinesToAdd())
		}
	}
	if general := (&Certificate{Profile: General}); general.SetupHint() != "" || general.ProfileName() != General {
		t.Errorf("general: %q", general.SetupHint())
	}
}

// TestExplicitKeysOverrideBuiltInProfile checks that keys in agent.toml take precedence over the
// profile, and that the suggested configuration lines use the overridden values.
func TestExplicitKeysOverrideBuiltInProfile(t *testing.T) {
	c := loadProfile(t, "nginx", `usage = "both"
[certificate.files]
folder = "/srv/web/omen"
combined = "both.pem"
owner = "root:adm"
key_mode = "0640"
[certificate.service]
unit = "nginx-mainline"
action = "restart"
probe = "10.0.0.3:8443"
`)
	want := Files{Folder: "/srv/web/omen", Combined: "both.pem", Owner: "root:adm", KeyMode: "0640"}
	if diff := cmp.Diff(want, c.Files) + cmp.Diff(Service{Unit: "nginx-mainline.service", Action: ActionRestart, Probe: "10.0.0.3:8443"}, c.Service); diff != "" {
		t.Error(diff)
	}
	if c.Usage() != UsageBoth || !strings.Contains(c.SetupHint(), "/srv/web/omen/both.pem") || !strings.Contains(c.SetupHint(), "reload nginx-mainline.service") {
		t.Errorf("usage %s, %s", c.Usage(), c.SetupHint())
	}
	for text, action := range map[string]string{
		"reload = [\"/bin/true\"]": ActionReload, "signal = \"HUP\"\npid_file = \"/run/nginx.pid\"\nprogram = \"nginx\"": ActionReload,
		"start = [\"/bin/true\"]\npid_file = \"/run/nginx.pid\"\nprogram = \"nginx\"": ActionReload,
	} {
		if s := loadProfile(t, "nginx", "[certificate.service]\n"+text+"\n").Service; s.Unit != "" || s.Action != action {
			t.Errorf("%s: %+v", text, s)
		}
	}
	if s := loadProfile(t, "nginx", "usage = \"client\"\n").Service; s.Probe != "" {
		t.Errorf("a client certificate has the probe %s", s.Probe)
	}
}

// TestProfileAdaptsToDistribution checks that a profile selects the paths and units that exist on
// the host. Another user must not be able to select a different unit by creating a directory with
// an unusual name.
func TestProfileAdaptsToDistribution(t *testing.T) {
	type resolvedSettings struct{ folder, unit, key string }
	const ssl, units = "/etc/ssl/postgresql", "/usr/lib/systemd/system/"
	for name, tc := range map[string]struct {
		profile  string
		existing []string
		want     resolvedSettings
	}{
		"apache on Fedora":    {"apache", []string{"/etc/httpd"}, resolvedSettings{"/etc/httpd/omen", "httpd.service", ""}},
		"apache":              {"apache", []string{"/etc/apache2"}, resolvedSettings{"/etc/apache2/omen", "apache2.service", ""}},
		"haproxy":             {"haproxy", nil, resolvedSettings{"/etc/haproxy/omen", "haproxy.service", "sealed"}},
		"haproxy on openSUSE": {"haproxy", []string{"/etc/apparmor.d/usr.sbin.haproxy"}, resolvedSettings{"/etc/ssl/haproxy", "haproxy.service", "auto"}},
		"haproxy with an existing omen directory": {"haproxy", []string{"/etc/apparmor.d/usr.sbin.haproxy", "/etc/haproxy/omen"}, resolvedSettings{"/etc/haproxy/omen", "haproxy.service", "sealed"}},
		"nothing":                            {"postgresql", nil, resolvedSettings{ssl, "postgresql.service", ""}},
		"Debian's only cluster":              {"postgresql", []string{"/etc/postgresql/15/main", units + "postgresql.service"}, resolvedSettings{ssl, "postgresql@15-main.service", ""}},
		"a cluster's odd name":               {"postgresql", []string{"/etc/postgresql/15/ma in"}, resolvedSettings{ssl, "postgresql.service", ""}},
		"two clusters":                       {"postgresql", []string{"/etc/postgresql/15/main", "/etc/postgresql/17/main"}, resolvedSettings{ssl, "postgresql.service", ""}},
		"PostgreSQL's own packages":          {"postgresql", []string{units + "postgresql-17.service"}, resolvedSettings{ssl, "postgresql-17.service", ""}},
		"Fedora's and PostgreSQL's packages": {"postgresql", []string{units + "postgresql-17.service", units + "postgresql.service"}, resolvedSettings{ssl, "postgresql.service", ""}},
		"alias in /etc":                      {"postgresql", []string{units + "postgresql-17.service", "/etc/systemd/system/postgresql.service"}, resolvedSettings{ssl, "postgresql.service", ""}},
	} {
		root := t.TempDir()
		for _, path := range tc.existing {
			must.OK(t, os.MkdirAll(root+path, 0o755))
		}
		p, err := FindProgram("/nowhere/agent.toml", tc.profile)
		must.OK(t, err)
		c := p.resolve(root)
		if got := (resolvedSettings{c.Files.Folder, c.Service.Unit, c.Key}); got != tc.want {
			t.Errorf("%s: %+v", name, got)
		}
	}
}

// TestOmittedNamesComeFromPKIRole checks when a certificate takes its names from a PKI role. Its
// table must omit all names, and the role must be specific to that certificate.
func TestOmittedNamesComeFromPKIRole(t *testing.T) {
	const commonNameLine = "common_name = \"web.example\"\n"
	tableWithoutNames := strings.ReplaceAll(strings.Replace(minimalTable, commonNameLine, "", 1), "NAME", "nginx")
	c, err := loadText(t, strings.Replace(baseConfig, `common_name = "tenant.keylime.funlab.casa"`, "", 1)+tableWithoutNames)
	if err != nil {
		t.Fatal(err)
	}
	for i, role := range []string{"web3.server", "web3.tenant", "web3.nginx"} {
		if got := c.Certificates[i].PKIRole("web3"); got != role || c.Certificates[i].NamesFromRole() != (i > 0) {
			t.Errorf("%s: %s, want %s", c.Certificates[i].Name, got, role)
		}
	}
	withNames := c.Certificates[2].WithNames("a.example", []string{"b.example"}, nil)
	if withNames.PKIRole("web3") != "web3.nginx" || withNames.CommonName != "a.example" || c.Certificates[2].CommonName != "" {
		t.Errorf("with its names: %+v", withNames)
	}
	withNames.CommonName, withNames.DNS = "", nil
	if !reflect.DeepEqual(*withNames, c.Certificates[2]) {
		t.Errorf("a role has changed more than names: %+v", withNames)
	}
	if c, err := loadText(t, baseConfig+tableWithoutNames+"usage = \"both\"\nrole = \"web3.both\"\n"); err != nil || !c.Certificates[2].NamesFromRole() {
		t.Errorf("explicit role: %v", err)
	}
	for text, wantHint := range map[string]string{
		baseConfig + tableWithoutNames + "dns = [\"localhost\"]\n":                                  "remove dns, ip and usage too",
		baseConfig + tableWithoutNames + "usage = \"client\"\n":                                     "remove dns, ip and usage too",
		baseConfig + strings.Replace(webTable, `common_name = "web.example"`, "", 1):                "without wildcard",
		baseConfig + strings.Replace(tableWithoutNames, "profile", "ip = \"10.0.0.3\"\nprofile", 1): "remove dns, ip and usage too",
	} {
		_, err := loadText(t, text)
		var configErr *Error
		if !errors.As(err, &configErr) || !strings.Contains(configErr.Hint, wantHint) || !strings.Contains(configErr.Error(), "common_name") {
			t.Errorf("%v, want one about %s in\n%s", err, wantHint, text)
		}
	}
}

func TestOtherUnitsOfBuiltInProfile(t *testing.T) {
	for _, tc := range []struct{ profile, extra, want string }{
		{"caddy", "", "caddy-api.service"},
		{"caddy", `service.unit = "caddy-api"`, "caddy.service"},
		{"caddy", `service.unit = "caddy@second.service"`, ""},
		{"postgresql", "", ""},
	} {
		c := loadProfile(t, tc.profile, tc.extra)
		if got := strings.Join(c.OtherUnits(), " "); got != tc.want {
			t.Errorf("%+v: got %q", tc, got)
		}
		c.program.File = "custom.toml"
		if got := c.OtherUnits(); got != nil {
			t.Errorf("%+v: a custom profile has %q", tc, got)
		}
	}
}

// Any other line could open a second listener, or turn off a check that the service has.
func TestPrintedLinesOnlyNameOmensFiles(t *testing.T) {
	for _, file := range must.Get(os.ReadDir("../program/data"))(t) {
		profile := strings.TrimSuffix(file.Name(), ".toml")
		c := loadProfile(t, profile, "")
		if c.LinesToAdd() == "" {
			continue
		}
		instruction, lines, _ := strings.Cut(c.SetupHint(), "\n")
		if !strings.Contains(instruction, "in place of") {
			t.Errorf("%s: %q would duplicate a setting", profile, instruction)
		}
		for line := range strings.SplitSeq(lines, "\n") {
			if !strings.Contains(line, c.Files.Folder+"/") || strings.Contains(line, "/ca.crt") {
				t.Errorf("%s: %q does more than to name the certificate or its key", profile, line)
			}
		}
	}
}
