// SPDX-License-Identifier: Apache-2.0

package keylime

import (
	"errors"
	"os"
	"path/filepath"
	"reflect"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/util/errhint"
)

// Keylime reads drop-ins in the order of their names, and the last value wins.
func TestOnlyLaterDropInsOverrideSettings(t *testing.T) {
	const conflicting = "[verifier]\nserver_cert = wrong.crt\n"
	for _, tc := range []struct {
		name           string
		wantOverridden bool
	}{
		{"verifier.conf.d/10-early.conf", false},
		{"verifier.conf.d/.hidden", false},
		{"../../usr/etc/keylime/verifier.conf.d/99-late.conf", false},
		{"verifier.conf.d/90-late.conf", true},
		{"verifier.conf.d/50-omen.conf.bak", true},
	} {
		root, newDropIn, install := newKeylimeRoot(t)
		install(newDropIn(InDropIn, Verifier))
		writeConfig(t, root, tc.name, conflicting)
		if tc.wantOverridden {
			checkOverridden(t, root, newDropIn(InDropIn, Verifier), "server_cert", "wrong.crt", filepath.Base(tc.name)+": server_cert", ErrOverridden)
			continue
		}
		got, failure := evalInKeylime(t, root, "config.get('verifier', 'server_cert')")
		if err := newDropIn(InDropIn, Verifier).CheckOverrides(root, nil); got != "verifier.crt" || err != nil {
			t.Errorf("%s: %v %s, %v", tc.name, got, failure, err)
		}
	}
}

func TestLaterDropInMayRepeatManagedValues(t *testing.T) {
	root, newDropIn, install := newKeylimeRoot(t)
	dropIn := newDropIn(InDropIn, Verifier)
	install(dropIn)
	const name = "verifier.conf.d/verifier-keys-certs.conf"
	const expression = "[config.get('verifier', 'server_cert'), config.getlist('verifier', 'trusted_client_ca')]"
	want, _ := evalInKeylime(t, root, expression)
	writeConfig(t, root, name, "[verifier]\nserver_cert = \"verifier.crt\"\ntrusted_client_ca = [\""+ClientsBundleFile+"\"]\n")
	must.OK(t, BlockingError(dropIn.Examine(root, nil)))
	if got, failure := evalInKeylime(t, root, expression); failure != "" || !reflect.DeepEqual(got, want) {
		t.Errorf("Keylime reads %v %s, want %v", got, failure, want)
	}

	writeConfig(t, root, name, "[verifier]\ntls_dir = generate\nserver_cert = default\n")
	findings := dropIn.Examine(root, nil)
	if len(findings) != 1 || !strings.Contains(errhint.Of(findings[0].Err), "tls_dir = "+CertsDir+", server_cert = verifier.crt") {
		t.Errorf("got %v, want one finding whose hint has both values", findings)
	}
}

// Environment variables take precedence over every file.
func TestEnvironmentOverridesDropIn(t *testing.T) {
	for _, mode := range modes {
		root, newDropIn, install := newKeylimeRoot(t)
		install(newDropIn(mode, Verifier))
		checkOverridden(t, root, newDropIn(mode, Verifier), "server_cert", "wrong.crt", "KEYLIME_VERIFIER_SERVER_CERT", ErrOverridden, "KEYLIME_VERIFIER_SERVER_CERT=wrong.crt")
		writeConfig(t, root, "elsewhere", "[verifier]\nserver_cert = wrong.crt\n")
		checkOverridden(t, root, newDropIn(mode, Verifier), "server_cert", "wrong.crt", "KEYLIME_VERIFIER_CONFIG", ErrOverridden, "KEYLIME_VERIFIER_CONFIG="+filepath.Join(root, ConfigDir, "elsewhere"))
		if err := newDropIn(mode, Verifier).CheckOverrides(root, []string{"KEYLIME_REGISTRAR_SERVER_CERT=x", "KEYLIME_VERIFIER_PORT=1"}); err != nil {
			t.Errorf("unrelated variables: %v", err)
		}
	}
}

// Keylime ignores all drop-ins of a component that has no main configuration file.
func TestDropInsRequireMainFile(t *testing.T) {
	root, newDropIn, install := newKeylimeRoot(t)
	install(newDropIn(InDropIn, Registrar))
	must.OK(t, os.Remove(filepath.Join(root, ConfigDir, "registrar.conf")))
	checkOverridden(t, root, newDropIn(InDropIn, Registrar), "server_cert", "", "registrar.conf", ErrNoMainFile)

	root, newDropIn, install = newKeylimeRoot(t)
	must.OK(t, os.Remove(filepath.Join(root, ConfigDir, "registrar.conf")))
	writeConfig(t, root, "../../usr/etc/keylime/registrar.conf", "[registrar]\nport = 1\ntls_dir = default\n")
	for _, mode := range modes {
		install(newDropIn(mode, Registrar))
		got, failure := evalInKeylime(t, root, "[config.get('registrar', 'port'), config.get('registrar', 'server_cert')]")
		if diff := cmp.Diff([]any{"1", "registrar.crt"}, got); diff != "" {
			t.Errorf("%s, the vendor's main file: %s %s", mode, failure, diff)
		}
	}
}

// Each of these files would prevent Keylime from starting again.
func TestExamineReportsMalformedFiles(t *testing.T) {
	for text, failure := range map[string]string{
		"[verifier]\nport = 1\nPort = 2\n": "DuplicateOptionError",
		"[verifier]\n[a]\n[verifier]\n":    "DuplicateSectionError",
		"port = 1\n":                       "MissingSectionHeaderError",
		"[verifier]\nnonsense\n":           "ParsingError",
		"\ufeff[verifier]\nport = 1\n":     "MissingSectionHeaderError",
		"[verifier]\n= 1\n":                "ParsingError",
	} {
		root, newDropIn, install := newKeylimeRoot(t)
		install(newDropIn(InDropIn, Verifier))
		writeConfig(t, root, "verifier.conf.d/10-site.conf", text)
		if _, got := evalInKeylime(t, root, tlsOptionsExpr("verifier", "server")); !strings.Contains(got, failure) {
			t.Errorf("%q: Keylime failed with %s", text, got)
		}
		if err := newDropIn(InDropIn, Verifier).CheckOverrides(root, nil); !errors.Is(err, ErrMalformed) || !strings.Contains(err.Error(), "10-site.conf") {
			t.Errorf("%q: %v", text, err)
		}
	}
}

// Python reads a trailing comment as part of the value, so a server could not listen after its next restart.
func TestCommentAfterAddressBlocksInstallation(t *testing.T) {
	const commentedIP = "ip = 192.0.2.10  # Changed from: default"
	for name, tc := range map[string]struct {
		profile, line, wantKey string
		environment            []string
		planned                []Setting
	}{
		"address":                        {profile: Registrar, line: commentedIP, wantKey: "ip"},
		"plain port":                     {profile: Registrar, line: "port = 8890 ; default", wantKey: "port"},
		"TLS port":                       {profile: Registrar, line: "tls_port = 8891 # default", wantKey: "tls_port"},
		"verifier's port":                {profile: Verifier, line: "port = 8881 # default", wantKey: "port"},
		"variable for another server":    {profile: Verifier, line: commentedIP, environment: []string{"KEYLIME_REGISTRAR_IP="}, wantKey: "ip"},
		"variable":                       {profile: Verifier, line: commentedIP, environment: []string{"KEYLIME_VERIFIER_IP=0.0.0.0"}},
		"comment in an environment file": {profile: Verifier, line: "ip = 0.0.0.0", environment: []string{"KEYLIME_VERIFIER_IP=0.0.0.0 #"}, wantKey: "ip"},
		"comment after an unknown value": {profile: Verifier, line: "ip = 0.0.0.0", environment: []string{"KEYLIME_VERIFIER_IP= #"}, wantKey: "ip"},
		"variable of unknown value":      {profile: Verifier, line: commentedIP, environment: []string{"KEYLIME_VERIFIER_IP="}},
		"replaced by the drop-in":        {profile: Verifier, line: commentedIP, planned: []Setting{{"ip", "0.0.0.0"}}},
		"password":                       {profile: Verifier, line: "database_url = postgresql://keylime:a#b@db/keylime"},
		"TOML":                           {profile: Agent, line: `ip = "192.0.2.10" # Changed from: default`},
		"tenant":                         {profile: Tenant, line: commentedIP},
	} {
		root, _ := newConfigDir(t)
		dropIn := dropInFor(InDropIn, tc.profile)
		dropIn.Settings = append(dropIn.Settings, tc.planned...)
		component := dropIn.Profile.Component
		writeConfig(t, root, component+".conf", "["+component+"]\n"+tc.line+"\n")
		// An earlier installation has replaced the stock address. The next installation would not.
		writeConfig(t, root, component+".conf.d/"+DropInFile, "["+component+"]\nip = \"0.0.0.0\"\n")
		findings := dropIn.Examine(root, tc.environment)
		if isBlocked := BlockingError(findings) != nil; isBlocked != (tc.wantKey != "") {
			t.Errorf("%s: got %v", name, findings)
		}
		wantSource := component + ".conf"
		if strings.Contains(strings.Join(tc.environment, " "), "#") {
			wantSource = "KEYLIME_VERIFIER_IP"
		}
		if tc.wantKey != "" && !hasFinding(findings, wantSource, tc.wantKey, ErrMalformed) {
			t.Errorf("%s: got %v, want %s and the key %s", name, findings, wantSource, tc.wantKey)
		}
	}
}

func TestEndpointIgnoresCommentsThatVariablesOverride(t *testing.T) {
	root, _ := newConfigDir(t)
	writeConfig(t, root, "verifier.conf", "[verifier]\nip = 192.0.2.10 # old\nport = 8881 ; old\n")
	verifier, _ := Find(Verifier)
	settings := must.Get(verifier.LoadWith(root, []string{"KEYLIME_VERIFIER_IP=", "KEYLIME_VERIFIER_PORT="}))(t)
	if ip, port, err := verifier.Endpoint(settings); ip != "192.0.2.10" || port != 8881 || err != nil {
		t.Errorf("got %q, %d, %v", ip, port, err)
	}
}

// A container's unit lists only the names of the container's variables.
func TestVariableOfUnknownValueOverridesDropIn(t *testing.T) {
	root, _ := newConfigDir(t)
	writeConfig(t, root, "verifier.conf", "[verifier]\n")
	findings := dropInFor(InDropIn, Verifier).Examine(root, []string{"KEYLIME_VERIFIER_TLS_DIR="})
	if err := BlockingError(findings); !errors.Is(err, ErrOverridden) {
		t.Errorf("got %v", err)
	}
}

// Keylime silently ignores a misspelled section, so Examine has to warn about it.
func TestExamineWarnsAboutMisspelledSection(t *testing.T) {
	for _, section := range []string{"Verifier", " verifier", "VERIFIER"} {
		root, newDropIn, install := newKeylimeRoot(t)
		install(newDropIn(InDropIn, Verifier))
		writeConfig(t, root, "verifier.conf.d/90-site.conf", "["+section+"]\nserver_cert = wrong.crt\n")
		got, failure := evalInKeylime(t, root, "config.get('verifier', 'server_cert')")
		if got != "verifier.crt" {
			t.Errorf("%q: %v %s", section, got, failure)
		}
		dropIn := newDropIn(InDropIn, Verifier)
		if err := dropIn.CheckOverrides(root, nil); err != nil || !hasFinding(dropIn.Examine(root, nil), "90-site.conf", "", ErrIgnored) {
			t.Errorf("%q: %v, %v", section, err, dropIn.Examine(root, nil))
		}
	}
}

// Keylime silently skips files that its user cannot read. An installation makes the managed drop-in
// readable again. An unreadable main configuration file or conf.d blocks the installation, and any
// other unreadable drop-in results in a warning.
func TestFilesUnreadableByServiceUser(t *testing.T) {
	root, newDropIn, install := newKeylimeRoot(t)
	dropIn := newDropIn(InDropIn, Verifier)
	install(dropIn)
	dropInDir := filepath.Join(root, ConfigDir, "verifier.conf.d")
	dropInPath := filepath.Join(dropInDir, DropInFile)
	must.OK(t, os.Chown(dropInPath, 0, 0))
	must.OK(t, os.Chmod(dropInPath, 0o400))
	if got, failure := evalInKeylime(t, root, "config.get('verifier', 'server_cert')"); got != "default" || failure != "" {
		t.Errorf("root-owned managed drop-in: %v %s", got, failure)
	}
	install(dropIn)
	if got, failure := evalInKeylime(t, root, tlsOptionsExpr("verifier", "server")); !cmp.Equal(got, wantTLSOptions("verifier", ClientsBundleFile)) {
		t.Errorf("after reinstalling: %v %s", got, failure)
	}

	writeConfig(t, root, "verifier.conf.d/10-site.conf", "[verifier]\nport = 1\n")
	must.OK(t, os.Chmod(filepath.Join(dropInDir, "10-site.conf"), 0o600))
	if got, failure := evalInKeylime(t, root, "config.get('verifier', 'port')"); got != "8881" || failure != "" {
		t.Errorf("root-owned drop-in: %v %s", got, failure)
	}
	if err := dropIn.CheckOverrides(root, nil); err != nil || !hasFinding(dropIn.Examine(root, nil), "10-site.conf", "", ErrIgnored) {
		t.Errorf("unmanaged drop-in: %v", err)
	}

	main := filepath.Join(root, ConfigDir, "verifier.conf")
	must.OK(t, os.Chmod(main, 0o600))
	checkOverridden(t, root, dropIn, "server_cert", "", "verifier.conf", ErrIgnored)
	must.OK(t, os.Chmod(main, 0o644))
	must.OK(t, os.Chown(dropInDir, 0, 0))
	must.OK(t, os.Chmod(dropInDir, 0o700))
	if _, failure := evalInKeylime(t, root, tlsOptionsExpr("verifier", "server")); !strings.Contains(failure, "PermissionError") {
		t.Errorf("root-owned directory: %s", failure)
	}
	if err := dropIn.CheckOverrides(root, nil); !errors.Is(err, ErrIgnored) || !strings.Contains(err.Error(), "verifier.conf.d") {
		t.Errorf("root-owned directory: %v", err)
	}
}

// No supported Keylime agent reads keylime-agent.conf.
func TestObsoleteAgentConfigIsIgnored(t *testing.T) {
	for _, mode := range modes {
		root, newDropIn, install := newKeylimeRoot(t)
		writeConfig(t, root, "keylime-agent.conf", "[agent]\nserver_cert = \"old\"\nport = 1\n")
		dropIn := newDropIn(mode, Agent)
		install(dropIn)
		settings, err := dropIn.Profile.Load(root)
		must.OK(t, err)
		if settings["port"] != "9002" || settings["server_cert"] != CertsDir+"/agent.crt" || settings["trusted_client_ca"] != CertsDir+"/"+ClientsBundleFile {
			t.Errorf("%s: %v", mode, settings)
		}
		if err := dropIn.CheckOverrides(root, nil); err != nil || !hasFinding(dropIn.Examine(root, nil), "keylime-agent.conf", "", ErrIgnored) {
			t.Errorf("%s: %v", mode, err)
		}
	}
}

// The Keylime agent reads every file in conf.d in the order of their names, regardless of the
// suffix. A file that is not valid TOML prevents it from starting.
func TestExamineChecksAgentDropIns(t *testing.T) {
	for _, tc := range []struct {
		name, text string
		cause      error
	}{
		{"agent.conf.d/10-site.conf", "[agent]\nserver_cert = \"x\"\n", nil},
		{"agent.conf.d/99.bak", "[agent]\nserver_cert = \"x\"\n", ErrOverridden},
		{"agent.conf.d/10-site.conf", "[agent]\nport = 1\nport = 2\n", ErrMalformed},
		{"agent.conf.d/10-site.conf", "[agent]\nport = 1 ; remark\n", ErrMalformed},
	} {
		root, newDropIn, install := newKeylimeRoot(t)
		install(newDropIn(InDropIn, Agent))
		writeConfig(t, root, tc.name, tc.text)
		if err := newDropIn(InDropIn, Agent).CheckOverrides(root, nil); !errors.Is(err, tc.cause) {
			t.Errorf("%s: %v", tc.name, err)
		}
	}
	root, newDropIn, _ := newKeylimeRoot(t)
	if err := newDropIn(InDropIn, Agent).CheckOverrides(root, []string{"KEYLIME_AGENT_SERVER_CERT=x"}); !errors.Is(err, ErrOverridden) {
		t.Errorf("environment: %v", err)
	}
}

// CheckOverrides returns the joined errors of Examine's blocking findings.
func (d DropIn) CheckOverrides(root string, environment []string) error {
	return BlockingError(d.Examine(root, environment))
}

// A hint must not contain a command that follows a symlink or includes a hostile file name. The
// service's user controls the directory, and the operator runs the suggested commands as root.
func TestHintsContainNoUnsafeCommands(t *testing.T) {
	root, newDropIn, _ := newKeylimeRoot(t)
	conf := filepath.Join(root, ConfigDir, "verifier.conf")
	must.OK(t, os.WriteFile(filepath.Join(root, "etc/shadow"), []byte("root:x\n"), 0o600))
	must.OK(t, os.Remove(conf))
	must.OK(t, os.Symlink("../shadow", conf))
	writeConfig(t, root, "verifier.conf.d/a; id #.conf", "[verifier]\n")
	must.OK(t, os.Chmod(filepath.Join(root, ConfigDir, "verifier.conf.d/a; id #.conf"), 0))
	hints := 0
	for _, f := range newDropIn(InDropIn, Verifier).Examine(root, nil) {
		hint := errhint.Of(f.Err)
		if strings.Contains(hint, "chown") || strings.Contains(hint, "chmod") || strings.Contains(hint, "id #") {
			t.Errorf("%v: %s", f.Err, hint)
		}
		if strings.Contains(hint, "is a symlink to ../shadow") || strings.Contains(hint, "must be able to read the file") {
			hints++
		}
	}
	if hints != 2 {
		t.Errorf("got %d hints, want 2", hints)
	}
}
