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

	"funlab.casa/omen/internal/keylime"
	"funlab.casa/omen/internal/shared/config"
	"funlab.casa/omen/internal/testutil/must"
)

var update = flag.Bool("update", false, "rewrite the golden files")

// testHosts holds example configurations, each with the device nodes that exist on its host. The
// expected drop-ins are in testdata/<name>.golden.
var testHosts = map[string]struct {
	existingPaths []string
	config        string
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

// runGenerator runs the generator for a host that has the given paths and no unit files. It returns
// the output directory.
func runGenerator(t *testing.T, text string, existingPaths []string) (outDir string, err error) {
	t.Helper()
	return runGeneratorInRoot(t, t.TempDir(), text, existingPaths)
}

// runGeneratorInRoot is like runGenerator, but reads the unit files below root.
func runGeneratorInRoot(t *testing.T, root, text string, existingPaths []string) (outDir string, err error) {
	t.Helper()
	dir := t.TempDir()
	must.OK(t, os.Chmod(dir, 0o755))
	path := filepath.Join(dir, "agent.toml")
	must.OK(t, os.WriteFile(path, []byte(text), 0o644))
	outDir = filepath.Join(dir, "normal")
	return outDir, generate([]string{outDir, dir, dir}, path, root, func(p string) bool { return slices.Contains(existingPaths, p) })
}

// readDropIns concatenates all generated files, each preceded by its name.
func readDropIns(t *testing.T, outDir string) string {
	t.Helper()
	files, err := filepath.Glob(outDir + "/*/*")
	must.OK(t, err)
	var out strings.Builder
	for _, file := range files {
		text, err := os.ReadFile(file)
		must.OK(t, err)
		out.WriteString("==> " + strings.TrimPrefix(file, outDir+"/") + " <==\n" + string(text))
	}
	return out.String()
}

func TestDropInsMatchGoldenFiles(t *testing.T) {
	for name, host := range testHosts {
		t.Run(name, func(t *testing.T) {
			outDir, err := runGenerator(t, host.config, host.existingPaths)
			must.OK(t, err)
			got := readDropIns(t, outDir)
			golden := filepath.Join("testdata", name+".golden")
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

// A unit that reads a secret must wait for both the agent and the unseal unit, even if the agent
// never reloads it.
func TestSecretConsumerStartsAfterAgentUnits(t *testing.T) {
	outDir, err := runGenerator(t, "[[secret]]\nname = \"b\"\n[secret.service]\nunit = \"k3s\"\naction = \"none\"\n", []string{"/dev/tpmrm0"})
	must.OK(t, err)
	if got := readDropIns(t, outDir); strings.Count(got, "\nBefore=k3s.service\n") != 2 || strings.Count(got, "\nBefore=") != 2 {
		t.Error(got)
	}
}

// TestMissingPrivileges checks that a process has exactly the privileges that the generator
// granted, and that the "start" privilege implies all others.
func TestMissingPrivileges(t *testing.T) {
	readConfig := func(name string) *config.Config {
		path := filepath.Join(t.TempDir(), "agent.toml")
		must.OK(t, os.WriteFile(path, []byte(testHosts[name].config), 0o600))
		c, err := config.Read(path)
		must.OK(t, err)
		return c
	}
	granted := func(name string) []string {
		outDir, err := runGenerator(t, testHosts[name].config, testHosts[name].existingPaths)
		must.OK(t, err)
		return regexp.MustCompile(grantedPrivilegesEnv+"=.*").FindAllString(readDropIns(t, outDir), -1)
	}
	for _, tc := range []struct{ needs, granted, wantMissing string }{
		{"keylime", "", ""}, {"network", "", ""}, {"keylime", "general", ""},
		{"general", "", "/dev/tpmrm1 processes signals"}, {"general", "general", ""}, {"general", "told", "/dev/tpmrm1 signals"}, {"general", "software", ""},
		{"software", "", "start"}, {"software", "general", "start"}, {"software", "software", ""},
	} {
		environment := []string{"PATH=/bin"}
		if tc.granted != "" {
			environment = append(environment, granted(tc.granted)...)
		}
		if got := strings.Join(MissingPrivileges(readConfig(tc.needs), environment), " "); got != tc.wantMissing {
			t.Errorf("%s with the privileges of %q lacks %q, want %q", tc.needs, tc.granted, got, tc.wantMissing)
		}
	}
}

// TestUnsafeUnitAndDeviceNamesAreOmitted checks that invalid names, including names that would
// inject settings into a drop-in, are reported and skipped.
func TestUnsafeUnitAndDeviceNamesAreOmitted(t *testing.T) {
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
			outDir, err := runGenerator(t, text, []string{"/dev/tpmrm0"})
			got := readDropIns(t, outDir)
			if err == nil || !strings.Contains(got, "Before=sound.service\n") {
				t.Errorf("%s %q: %v\n%s", key, value, err, got)
			}
			if strings.Count(got, "\nBefore=") != 2 || strings.Contains(got, "DeviceAllow") {
				t.Errorf("%s %q got into\n%s", key, value, got)
			}
		}
	}
}

// TestMissingOrInvalidConfigWritesNothing checks that a missing configuration is silently ignored,
// and that a malformed or world-writable configuration is reported.
func TestMissingOrInvalidConfigWritesNothing(t *testing.T) {
	dir := t.TempDir()
	must.OK(t, os.Chmod(dir, 0o755))
	path := filepath.Join(dir, "agent.toml")
	outDir := filepath.Join(dir, "normal")
	if err := generate([]string{outDir}, path, dir, pathExists); err != nil {
		t.Error(err)
	}
	must.OK(t, os.WriteFile(path, []byte("[[certificate]"), 0o644))
	if err := generate([]string{outDir}, path, dir, pathExists); err == nil || !strings.Contains(err.Error(), "agent.toml:1") {
		t.Errorf("broken: %v", err)
	}
	must.OK(t, os.WriteFile(path, []byte(testHosts["keylime"].config), 0o644))
	must.OK(t, os.Chmod(path, 0o666))
	if err := generate([]string{outDir}, path, dir, pathExists); err == nil {
		t.Error("a world-writable configuration was accepted")
	}
	if _, err := os.Stat(outDir); !os.IsNotExist(err) {
		t.Errorf("something was written: %v", err)
	}
	if err := generate(nil, path, dir, pathExists); err == nil {
		t.Error("a missing output directory was accepted")
	}
}

func TestProcessAccessIsGrantedOnlyForReloadByPIDFile(t *testing.T) {
	command := []string{"/bin/true"}
	for name, s := range map[string]config.Service{
		"needed":      {PIDFile: "/run/web.pid", Reload: command},
		"unit":        {PIDFile: "/run/web.pid", Reload: command, Unit: "web.service"},
		"no PID file": {Reload: command},
		"no command":  {PIDFile: "/run/web.pid"},
	} {
		if got := neededPrivileges(s); (len(got) > 0) != (name == "needed") {
			t.Errorf("%s: got %q", name, got)
		}
	}
}

func TestInvalidPushAgentUnitGetsNoDropIn(t *testing.T) {
	for name, want := range map[string]int{"push.service": 1, "../push.service": 0} {
		c := &config.Config{Certificates: []config.Certificate{{Profile: keylime.PushAgent, Service: config.Service{Unit: name}}}}
		if got := pushAgentDropIns(c, t.TempDir()); len(got) != want {
			t.Errorf("%s: got %v", name, got)
		}
	}
}
