// SPDX-License-Identifier: Apache-2.0

package keylime

import (
	"errors"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/BurntSushi/toml"
	"github.com/google/go-cmp/cmp"

	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/testenv"
	"funlab.casa/omen/internal/util/safefs"
)

func testUses(profiles ...string) []Use {
	names := map[string]string{Verifier: "verifier", VerifierClient: "verifier-client", Registrar: "registrar", Tenant: "tenant", Agent: "agent"}
	var result []Use
	for _, name := range profiles {
		profile, _ := Find(name)
		result = append(result, Use{Profile: profile, Certificate: names[name], UID: os.Getuid(), GID: os.Getgid()})
	}
	return result
}

const wantHeader = "# Written by omen-agent at every installation; changes here are lost.\n"

func TestDropIns(t *testing.T) {
	want := map[string]string{
		"registrar": wantHeader + `[registrar]
tls_dir = /etc/keylime/certs
server_key = registrar.key
server_cert = registrar.crt
trusted_client_ca = ['clients-ca.crt']
`,
		"verifier": wantHeader + `[verifier]
enable_agent_mtls = True
tls_dir = /etc/keylime/certs
server_key = verifier.key
server_cert = verifier.crt
trusted_client_ca = ['clients-ca.crt']
client_key = verifier-client.key
client_cert = verifier-client.crt
trusted_server_ca = ['ca.crt']
`,
		"tenant": wantHeader + `[tenant]
enable_agent_mtls = True
tls_dir = /etc/keylime/certs
client_key = tenant.key
client_cert = tenant.crt
trusted_server_ca = ['ca.crt']
`,
		"agent": wantHeader + `[agent]
enable_agent_mtls = true
server_key = "/etc/keylime/certs/agent.key"
server_cert = "/etc/keylime/certs/agent.crt"
trusted_client_ca = "/etc/keylime/certs/clients-ca.crt"
`,
	}
	got := map[string]string{}
	for _, dropIn := range DropIns(testUses(Tenant, VerifierClient, Agent, Verifier, Registrar)) {
		got[dropIn.Profile.Component] = string(dropIn.Content())
	}
	if diff := cmp.Diff(want, got); diff != "" {
		t.Error(diff)
	}
	var agent struct{ Agent map[string]any }
	if _, err := toml.Decode(got["agent"], &agent); err != nil || agent.Agent["enable_agent_mtls"] != true {
		t.Errorf("the agent's drop-in as TOML: %v, %v", agent, err)
	}
}

func TestAbsentProfilesAreNotConfigured(t *testing.T) {
	dropIns := DropIns(testUses(Verifier))
	if len(dropIns) != 1 {
		t.Fatalf("%d drop-ins", len(dropIns))
	}
	for _, setting := range dropIns[0].Settings {
		if setting.Key == "client_cert" || setting.Key == "trusted_server_ca" {
			t.Errorf("%s is set without a client certificate", setting.Key)
		}
	}
}

func newConfigDir(t *testing.T) (string, *safefs.Dir) {
	t.Helper()
	root := t.TempDir()
	must.OK(t, os.MkdirAll(filepath.Join(root, ConfigDir), 0o755))
	dir, err := safefs.Open(root, ConfigDir)
	must.OK(t, err)
	t.Cleanup(func() { dir.Close() })
	return root, dir
}

var testDate = time.Date(2026, 2, 10, 0, 0, 0, 0, time.UTC)

// prepareAndApply writes a drop-in in the same steps as an installation.
func prepareAndApply(root string, dir *safefs.Dir, dropIn DropIn) (Change, error) {
	change, err := dropIn.Prepare(root, dir, testDate)
	if err != nil {
		return change, err
	}
	return change, change.Apply(dir)
}

func TestApplyAndUndoDropIn(t *testing.T) {
	testenv.Require(t, testenv.Root())
	root, dir := newConfigDir(t)
	dropIn := DropIns(testUses(Registrar))[0]
	path := filepath.Join(root, ConfigDir, "registrar.conf.d", DropInFile)

	change, err := prepareAndApply(root, dir, dropIn)
	if err != nil || !change.Changed {
		t.Fatalf("%+v, %v", change, err)
	}
	second, err := prepareAndApply(root, dir, dropIn)
	if err != nil || second.Changed {
		t.Fatalf("the second time: %+v, %v", second, err)
	}
	must.OK(t, second.Undo(dir))
	if text, err := os.ReadFile(path); err != nil || string(text) != string(dropIn.Content()) {
		t.Fatalf("undoing no change: %q, %v", text, err)
	}
	must.OK(t, change.Undo(dir))
	if _, err := os.Stat(filepath.Dir(path)); !errors.Is(err, os.ErrNotExist) {
		t.Errorf("the created directory was not removed: %v", err)
	}

	writeConfig(t, root, "registrar.conf.d/"+DropInFile, "[registrar]\nhand = made\n")
	change, err = prepareAndApply(root, dir, dropIn)
	must.OK(t, err)
	must.OK(t, change.Undo(dir))
	if text, err := os.ReadFile(path); err != nil || string(text) != "[registrar]\nhand = made\n" {
		t.Errorf("the file was not restored: %q, %v", text, err)
	}
	if leftovers, err := filepath.Glob(filepath.Join(root, ConfigDir, ".*")); err != nil || len(leftovers) > 0 {
		t.Errorf("leftover files: %v, %v", leftovers, err)
	}
}

func writeConfig(t *testing.T, root, name, text string) {
	t.Helper()
	path := filepath.Join(root, ConfigDir, name)
	must.OK(t, os.MkdirAll(filepath.Dir(path), 0o755))
	must.OK(t, os.WriteFile(path, []byte(text), 0o644))
}

func TestExamineFindsOverriddenSettings(t *testing.T) {
	root, _ := newConfigDir(t)
	verifier, agent := DropIns(testUses(Verifier))[0], DropIns(testUses(Agent))[0]
	for name, text := range map[string]string{
		"verifier.conf":                 "[verifier]\nport = 8881\n",
		"verifier.conf.d/10-early.conf": "[verifier]\nserver_cert = early.crt\n",
		"verifier.conf.d/90-late.conf":  "[verifier]\nport = 9\n# server_cert = x\n[other]\nserver_cert = y\n",
		"agent.conf.d/90-late.conf":     "[agent]\nport = 9003\n",
	} {
		writeConfig(t, root, name, text)
	}
	if err := errors.Join(verifier.CheckOverrides(root, []string{"PATH=/bin", "KEYLIME_VERIFIER_PORT=1"}), agent.CheckOverrides(root, nil)); err != nil {
		t.Errorf("unexpected override: %v", err)
	}
	for _, environment := range []string{"KEYLIME_VERIFIER_SERVER_CERT=x", "KEYLIME_VERIFIER_CONFIG=/x", "KEYLIME_VERIFIER_ENABLE_AGENT_MTLS=False"} {
		if err := verifier.CheckOverrides(root, []string{environment}); !errors.Is(err, ErrOverridden) {
			t.Errorf("%s: %v", environment, err)
		}
	}
	writeConfig(t, root, "agent.conf.d/99.bak", "[agent]\ntrusted_client_ca = \"x\"\n")
	writeConfig(t, root, "verifier.conf.d/50-omen.conf.old", " # x\n[verifier]\nTLS_Dir: /x\n")
	for _, dropIn := range []DropIn{verifier, agent} {
		if err := dropIn.CheckOverrides(root, nil); !errors.Is(err, ErrOverridden) {
			t.Errorf("%s: %v", dropIn.Profile.Component, err)
		}
	}
}

func TestEndpointUsesEffectiveSettings(t *testing.T) {
	root, _ := newConfigDir(t)
	writeConfig(t, root, "../../usr/etc/keylime/verifier.conf", "[verifier]\nip = 192.0.2.9\nport = 1111\n")
	writeConfig(t, root, "registrar.conf", "[registrar]\nip = \"192.0.2.1\"\nport = 8890\ntls_port = 8891\n")
	writeConfig(t, root, "registrar.conf.d/site.conf", "[registrar]\ntls_port = 9991\n")
	writeConfig(t, root, "agent.conf", "[agent]\nip = \"192.0.2.2\"\nport = 9002\n")
	writeConfig(t, root, "agent.conf.d/site.conf", "[agent]\nport = \"9003\"\n")
	for name, want := range map[string]struct {
		ip   string
		port int
	}{Registrar: {"192.0.2.1", 9991}, Verifier: {"192.0.2.9", 1111}, Agent: {"192.0.2.2", 9003}} {
		profile, _ := Find(name)
		settings, err := profile.Load(root)
		must.OK(t, err)
		if ip, port, err := profile.Endpoint(settings); ip != want.ip || port != want.port || err != nil {
			t.Errorf("%s: %s %d, %v; want %v", name, ip, port, err, want)
		}
	}
	verifier, _ := Find(Verifier)
	settings, err := verifier.LoadWith(root, []string{"KEYLIME_VERIFIER_PORT=2222", "KEYLIME_VERIFIER_IP=", "KEYLIME_REGISTRAR_IP=192.0.2.7", "PORT=1"})
	if ip, port, endpointErr := verifier.Endpoint(settings); err != nil || endpointErr != nil || ip != "192.0.2.9" || port != 2222 {
		t.Errorf("with an environment: %s %d, %v, %v", ip, port, err, endpointErr)
	}
	if err := verifier.CheckMainFile(root); err != nil {
		t.Errorf("main file in /usr/etc: %v", err)
	}
	writeConfig(t, root, "verifier.conf", "[verifier]\nport = 8881   # Changed from: default\n")
	if settings, err = verifier.Load(root); err != nil {
		t.Fatal(err)
	}
	if _, _, err := verifier.Endpoint(settings); err == nil {
		t.Error("a port with a trailing comment was accepted")
	}
}

func TestUsesEC(t *testing.T) {
	for version, want := range map[string]bool{
		"0.2.9": true, "0.2.10": true, "0.3.0": true, "1.0.0": true, "2:0.2.9-1": true, "0.2.9-1.fc43": true, "v0.2.9": true, "0.2.9+git\n": true,
		"0.2.8+96": true, "0.2.8+67-1.2": true, "0.2.8^70.gitbec5d94": true, "0.2.8+66": false, "0.2.8+git": false, "0.2.7+99": false,
		"0.2.8": false, "0.2.8-99": false, "0.1.22": false, "0.2.9~rc1-1": false, "0.2.9-rc1": false,
	} {
		if got, err := UsesEC(version); got != want || err != nil {
			t.Errorf("%q: %v, %v", version, got, err)
		}
	}
	for _, version := range []string{"", "latest", "0.2", "-0.2.9", "0.2.x", "0.2.99999999999999999999"} {
		if got, err := UsesEC(version); got || err == nil {
			t.Errorf("%q: %v, %v", version, got, err)
		}
	}
}

// This test queries the host's real package database, in which dpkg-query does not belong to
// rust-keylime. Relative paths and globs must be rejected without a query.
func TestPackageVersionRejectsUnrelatedPaths(t *testing.T) {
	for _, path := range []string{"/usr/bin/dpkg-query", "/usr/bin/*", "relative", "/nonexistent"} {
		if version, err := PackageVersion(t.Context(), "/", path); err == nil {
			t.Errorf("%s: %s", path, version)
		}
	}
}

// This test builds a dpkg database that contains both the Rust agent and the Python agent.
func TestPackageVersionFindsOnlyRustAgent(t *testing.T) {
	root := t.TempDir()
	for name, text := range map[string]string{
		"status": "Package: rust-keylime\nStatus: install ok installed\nMaintainer: x <x@example.com>\nArchitecture: all\nVersion: 0.2.9-1\nDescription: x\n\n" +
			"Package: keylime-agent\nStatus: install ok installed\nMaintainer: x <x@example.com>\nArchitecture: all\nVersion: 6.6.0-1\nDescription: x\n\n",
		"info/rust-keylime.list":  "/.\n/usr\n/usr/bin\n/usr/bin/keylime_agent\n",
		"info/keylime-agent.list": "/.\n/usr\n/usr/bin\n/usr/bin/keylime_python_agent\n",
		"info/format":             "1\n",
	} {
		path := filepath.Join(root, "var/lib/dpkg", name)
		must.OK(t, os.MkdirAll(filepath.Dir(path), 0o755))
		must.OK(t, os.WriteFile(path, []byte(text), 0o644))
	}
	if version, err := PackageVersion(t.Context(), root, "/usr/bin/keylime_agent"); version != "0.2.9-1" || err != nil {
		t.Errorf("got %q, %v", version, err)
	}
	if version, err := PackageVersion(t.Context(), root, "/usr/bin/keylime_python_agent"); err == nil {
		t.Errorf("the Python agent was accepted with version %s", version)
	}
}

func FuzzParseINI(f *testing.F) {
	f.Add("[verifier]\nserver_cert = x\n y\n; z\n=\n:")
	f.Add(" \n[\n]\n[]\na=b")
	f.Fuzz(func(t *testing.T, text string) {
		parsed, _ := parseINI(text)
		for _, section := range parsed {
			for key := range section {
				if key == "" {
					t.Error("empty key")
				}
			}
		}
	})
}
