// SPDX-License-Identifier: Apache-2.0

package unitgen

import (
	"flag"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"funlab.casa/omen/internal/host/config"
	"funlab.casa/omen/internal/testutil/must"
)

var update = flag.Bool("update", false, "write the golden files anew")

// hosts are configurations, each with the devices that are there on its host. Their golden texts
// lie in testdata.
var hosts = map[string]struct {
	there  []string
	config string
}{
	"keylime": {
		[]string{"/dev/tpmrm0"},
		`[[certificate]]
name = "verifier"
profile = "keylime-verifier"
[[certificate]]
name = "verifier-client"
profile = "keylime-verifier-client"
[[certificate]]
name = "agent"
profile = "keylime-agent"
[certificate.service]
unit = "my-keylime@1.service"
[[certificate]]
name = "tenant"
profile = "keylime-tenant"
`},
	"general": {
		nil,
		`[tpm]
device = "/dev/tpmrm1"
[metrics]
textfile = "/var/lib/prometheus/node-exporter/omen.prom"
[[certificate]]
name = "web"
profile = "general"
bundle_file = "/srv/ca files/100% \"our\" \\ own/ca.pem"
[certificate.files]
folder = "/etc/nginx/omen"
[certificate.service]
unit = "nginx.service"
[[certificate]]
name = "bao"
profile = "general"
[certificate.files]
folder = "/etc/openbao/omen"
[certificate.service]
signal = "HUP"
pid_file = "/run/openbao/openbao.pid"
program = "bao"
`},
	"software": {
		nil,
		`[tpm]
device = "unix:/tmp/tpm/socket"
[[certificate]]
name = "registrar"
profile = "keylime-registrar"
[certificate.service]
start = ["/usr/bin/keylime_registrar"]
pid_file = "/run/registrar.pid"
`},
	"network": {
		nil,
		`[tpm]
device = "tcp:127.0.0.1:2321"
[[certificate]]
name = "web"
profile = "general"
[certificate.files]
folder = "/etc/nginx/omen"
[certificate.service]
reload = ["/usr/sbin/nginx", "-s", "reload"]
`},
	"told": {
		[]string{"/dev/tpmrm0"},
		`[[certificate]]
name = "web"
profile = "general"
[certificate.files]
folder = "/etc/nginx/omen"
[certificate.service]
reload = ["/usr/sbin/nginx", "-s", "reload"]
pid_file = "/run/nginx.pid"
program = "nginx"
`},
}

// run is the generator on a host where these paths are there, and no unit.
func run(t *testing.T, text string, there []string) (folder string, err error) {
	t.Helper()
	return runBelow(t, t.TempDir(), text, there)
}

// runBelow is the generator on a host whose units lie below root.
func runBelow(t *testing.T, root, text string, there []string) (folder string, err error) {
	t.Helper()
	dir := t.TempDir()
	must.OK(t, os.Chmod(dir, 0o755))
	path := filepath.Join(dir, "agent.toml")
	must.OK(t, os.WriteFile(path, []byte(text), 0o644))
	folder = filepath.Join(dir, "normal")
	return folder, generate([]string{folder, dir, dir}, path, root, func(p string) bool { return slices.Contains(there, p) })
}

// written is what the generator wrote, file after file.
func written(t *testing.T, folder string) string {
	t.Helper()
	files, err := filepath.Glob(folder + "/*/*")
	must.OK(t, err)
	var all strings.Builder
	for _, file := range files {
		text, err := os.ReadFile(file)
		must.OK(t, err)
		all.WriteString("==> " + strings.TrimPrefix(file, folder+"/") + " <==\n" + string(text))
	}
	return all.String()
}

func TestDropIns(t *testing.T) {
	for name, host := range hosts {
		t.Run(name, func(t *testing.T) {
			folder, err := run(t, host.config, host.there)
			must.OK(t, err)
			got, golden := written(t, folder), filepath.Join("testdata", name+".golden")
			if *update {
				must.OK(t, os.WriteFile(golden, []byte(got), 0o644))
			}
			want, err := os.ReadFile(golden)
			must.OK(t, err)
			if got != string(want) {
				t.Errorf("got\n%s\nwant\n%s", got, want)
			}
		})
	}
}

// The unit of a secret waits for both of ours, also if it is never told.
func TestSecretsComeFirst(t *testing.T) {
	folder, err := run(t, "[[secret]]\nname = \"a\"\n[[secret]]\nname = \"b\"\n[secret.service]\nunit = \"k3s\"\naction = \"none\"\n", []string{"/dev/tpmrm0"})
	must.OK(t, err)
	if got := written(t, folder); strings.Count(got, "\nBefore=k3s.service\n") != 2 || strings.Count(got, "\nBefore=") != 2 {
		t.Error(got)
	}
}

// TestLacking: a process has what the generator gave it, and one that may start programs has all.
func TestLacking(t *testing.T) {
	read := func(name string) *config.Config {
		path := filepath.Join(t.TempDir(), "agent.toml")
		must.OK(t, os.WriteFile(path, []byte(hosts[name].config), 0o600))
		c, err := config.Read(path)
		must.OK(t, err)
		return c
	}
	given := func(name string) []string {
		folder, err := run(t, hosts[name].config, hosts[name].there)
		must.OK(t, err)
		return regexp.MustCompile(givenKey+"=.*").FindAllString(written(t, folder), -1)
	}
	for _, row := range []struct{ needs, given, missing string }{
		{"keylime", "", ""}, {"network", "", ""}, {"keylime", "general", ""},
		{"general", "", "/dev/tpmrm1 processes signals"}, {"general", "general", ""}, {"general", "told", "/dev/tpmrm1 signals"}, {"general", "software", ""},
		{"software", "", "start"}, {"software", "general", "start"}, {"software", "software", ""},
	} {
		environment := []string{"PATH=/bin"}
		if row.given != "" {
			environment = append(environment, given(row.given)...)
		}
		if got := strings.Join(Lacking(read(row.needs), environment), " "); got != row.missing {
			t.Errorf("%s with what %q has lacks %q, not %q", row.needs, row.given, got, row.missing)
		}
	}
}

// TestUnsoundWords: each would say more in a unit than it should.
func TestUnsoundWords(t *testing.T) {
	for key, values := range map[string][]string{
		"unit": {
			`a.service\nExecStart=/bin/sh`, "a b.service", "%n.service", "a.socket", "a@.service", "@b.service", "a@b@c.service",
			`"a.service"`, "a/b.service", "omen-agent.service", "omen-agent-unseal.service", "é.service", strings.Repeat("a", 260) + ".service",
		},
		"device": {"/dev/tpm rw", "/dev/../etc/passwd", "/dev/tpm%n", "/dev/", "/etc/shadow", `/dev/a\nUser=x`, "/dev/a:/dev/b"},
	} {
		for _, value := range values {
			text := map[string]string{
				"unit":   "[[certificate]]\nprofile=\"general\"\n[certificate.service]\nunit = \"VALUE\"\n",
				"device": "[tpm]\ndevice = \"VALUE\"\n",
			}[key]
			text = strings.Replace(text, "VALUE", strings.ReplaceAll(value, `"`, `\"`), 1) + "\n[[certificate]]\nprofile = \"general\"\n[certificate.service]\nunit = \"sound.service\"\n"
			folder, err := run(t, text, []string{"/dev/tpmrm0"})
			got := written(t, folder)
			if err == nil || !strings.Contains(got, "Before=sound.service\n") {
				t.Errorf("%s %q: %v\n%s", key, value, err, got)
			}
			if strings.Count(got, "\nBefore=") != 2 || strings.Contains(got, "DeviceAllow") {
				t.Errorf("%s %q got into\n%s", key, value, got)
			}
		}
	}
}

// TestNoConfiguration writes nothing and says nothing; one that cannot be read, or that
// others could have written, is said.
func TestNoConfiguration(t *testing.T) {
	dir := t.TempDir()
	must.OK(t, os.Chmod(dir, 0o755))
	path := filepath.Join(dir, "agent.toml")
	folder := filepath.Join(dir, "normal")
	if err := generate([]string{folder}, path, dir, isThere); err != nil {
		t.Error(err)
	}
	must.OK(t, os.WriteFile(path, []byte("[[certificate]"), 0o644))
	if err := generate([]string{folder}, path, dir, isThere); err == nil || !strings.Contains(err.Error(), "agent.toml:1") {
		t.Errorf("broken: %v", err)
	}
	must.OK(t, os.WriteFile(path, []byte(hosts["keylime"].config), 0o644))
	must.OK(t, os.Chmod(path, 0o666))
	if err := generate([]string{folder}, path, dir, isThere); err == nil {
		t.Error("one that everybody can write was read")
	}
	if _, err := os.Stat(folder); !os.IsNotExist(err) {
		t.Errorf("something was written: %v", err)
	}
	if err := generate(nil, path, dir, isThere); err == nil {
		t.Error("no folder to write to")
	}
}
