// SPDX-License-Identifier: Apache-2.0

package keylime

import (
	"crypto/x509"
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/testca"
)

// TestKeylimeReadsGeneratedDropIns checks every TLS option of each Python component, on top of both
// stock and manually edited main configuration files.
func TestKeylimeReadsGeneratedDropIns(t *testing.T) {
	for _, mode := range modes {
		for _, manual := range []bool{false, true} {
			root, newDropIn, install := newKeylimeRoot(t)
			if manual {
				editManually(t, root, "verifier", "enable_agent_mtls", "False", "tls_dir", "/etc/keylime/certs", "server_key", "verifier.key", "server_cert", "verifier.crt",
					"client_key", "verifier.key", "client_cert", "verifier.crt", "trusted_client_ca", "ca.crt", "trusted_server_ca", "ca.crt")
				editManually(t, root, "registrar", "tls_dir", "/etc/keylime/certs", "server_key", "registrar.key", "server_cert", "registrar.crt", "trusted_client_ca", "ca.crt")
			}
			install(newDropIn(mode, Verifier, VerifierClient))
			install(newDropIn(mode, Registrar))
			install(newDropIn(mode, Tenant))
			for _, tc := range []struct {
				component, role string
				want            any
			}{
				{"verifier", "server", wantTLSOptions("verifier", ClientsBundleFile)},
				{"verifier", "client", wantTLSOptions("verifier-client", BundleFile)},
				{"registrar", "server", wantTLSOptions("registrar", ClientsBundleFile)},
				{"tenant", "client", wantTLSOptions("tenant", BundleFile)},
			} {
				got, failure := evalInKeylime(t, root, tlsOptionsExpr(tc.component, tc.role))
				if diff := cmp.Diff(tc.want, got); diff != "" || failure != "" {
					t.Errorf("%s (manual %t), %s as %s: %s %s", mode, manual, tc.component, tc.role, failure, diff)
				}
			}
			got, failure := evalInKeylime(t, root, "[config.getboolean(c, 'enable_agent_mtls') for c in ('verifier', 'tenant')]")
			if diff := cmp.Diff([]any{true, true}, got); diff != "" || failure != "" {
				t.Errorf("%s: %s %s", mode, failure, diff)
			}
		}
	}
}

// TestKeylimeMisreadsManualConfig shows how Keylime interprets a typical manual setup, and thus why
// the drop-ins use a different syntax.
func TestKeylimeMisreadsManualConfig(t *testing.T) {
	root, _, _ := newKeylimeRoot(t)
	editManually(t, root, "verifier", "tls_dir", "/etc/keylime/certs", "server_cert", "verifier.crt")
	if got, failure := evalInKeylime(t, root, "config.get('verifier', 'server_cert')"); failure != "" || got != "verifier.crt   # Changed from: default" {
		t.Errorf("comment after a value: %v %s", got, failure)
	}
	for _, ca := range []string{"ca.crt", "/etc/keylime/certs/ca.crt"} {
		writeConfig(t, root, "registrar.conf", "[registrar]\ntls_dir = /etc/keylime/certs\ntrusted_client_ca = "+ca+"\n")
		if _, failure := evalInKeylime(t, root, tlsOptionsExpr("registrar", "server")); !strings.Contains(failure, "Failed to get list from config") {
			t.Errorf("trusted_client_ca = %s: %s", ca, failure)
		}
	}
	// The manual setup does not configure the tenant, so the tenant has no certificate from the CA.
	if got, failure := evalInKeylime(t, root, tlsOptionsExpr("tenant", "client")); failure != "" || strings.Contains(cmp.Diff(nil, got), CertsDir) {
		t.Errorf("tenant: %v %s", got, failure)
	}
}

// The registrar never connects to a Keylime agent, so its drop-in must not configure a TLS client.
func TestRegistrarGetsNoClientSettings(t *testing.T) {
	for _, mode := range modes {
		root, newDropIn, install := newKeylimeRoot(t)
		install(newDropIn(mode, Registrar))
		got, failure := evalInKeylime(t, root, "[k for k, v in config.get_config('registrar').items('registrar') if 'client' in k and '/etc' in v or k.startswith('client_')]")
		if diff := cmp.Diff([]any{}, got); diff != "" || failure != "" {
			t.Errorf("%s: %s %s", mode, failure, diff)
		}
	}
}

// A backup next to the main configuration file is harmless. A backup inside conf.d is read and
// overrides the drop-in, which Examine must report.
func TestExamineReportsBackupInDropInDir(t *testing.T) {
	root, newDropIn, install := newKeylimeRoot(t)
	install(newDropIn(InMain, Registrar))
	writeConfig(t, root, "registrar.conf.backup-20260209", "[registrar]\ntls_dir = /wrong\n")
	if got, failure := evalInKeylime(t, root, tlsOptionsExpr("registrar", "server")); !cmp.Equal(got, wantTLSOptions("registrar", ClientsBundleFile)) {
		t.Errorf("backup next to the main file: %v %s", got, failure)
	}
	if err := newDropIn(InMain, Registrar).CheckOverrides(root, nil); err != nil {
		t.Errorf("backup next to the main file: %v", err)
	}
	for _, mode := range modes {
		for _, name := range []string{"60-site.conf.bak-20260210", "99.tmp", "verifier~"} {
			root, newDropIn, install := newKeylimeRoot(t)
			install(newDropIn(mode, Registrar))
			writeConfig(t, root, "registrar.conf.d/"+name, "[registrar]\nserver_cert = wrong.crt\n")
			checkOverridden(t, root, newDropIn(mode, Registrar), "server_cert", "wrong.crt", name, ErrOverridden)
			if findings := newDropIn(mode, Registrar).Examine(root, nil); !hasFinding(findings, name, "", ErrStray) {
				t.Errorf("%s: %v", name, findings)
			}
		}
	}
}

// checkOverridden checks that Keylime uses value instead of the drop-in's setting, and that Examine
// returns a blocking finding that names the source.
func checkOverridden(t *testing.T, root string, dropIn DropIn, key, value, source string, cause error, environment ...string) {
	t.Helper()
	got, failure := evalInKeylime(t, root, "config.get('"+dropIn.Profile.Component+"', '"+key+"')", environment...)
	if got != value {
		t.Errorf("%s, %s: Keylime reads %v %s", dropIn.Mode, source, got, failure)
	}
	err := dropIn.CheckOverrides(root, environment)
	if !errors.Is(err, cause) || !strings.Contains(err.Error(), source) {
		t.Errorf("%s, %s: %v", dropIn.Mode, source, err)
	}
}

// hasFinding reports whether findings contains a finding with the given path suffix, key and cause.
func hasFinding(findings []Finding, path, key string, cause error) bool {
	for _, f := range findings {
		if strings.HasSuffix(f.Path, path) && f.Key == key && errors.Is(f.Err, cause) {
			return true
		}
	}
	return false
}

// Keylime fails to load a key that its user cannot read, so the owner and mode of the key matter.
func TestKeylimeRejectsUnreadableOrMismatchedKey(t *testing.T) {
	root, _, _ := newKeylimeRoot(t)
	chain, key := testca.New(t, "test CA").Issue(t, testca.LeafOptions{Name: "verifier.test"})
	for name, text := range map[string][]byte{"v.crt": chain, "v.key": key} {
		must.OK(t, os.WriteFile(filepath.Join(root, name), text, 0o600))
	}
	must.OK(t, os.Chmod(filepath.Join(root, "v.crt"), 0o644))
	load := "str(web_util.generate_tls_context('" + root + "/v.crt', '" + root + "/v.key', [], verify_peer_cert=False))"
	if _, failure := evalInKeylime(t, root, load); !strings.Contains(failure, "PermissionError") {
		t.Errorf("root-owned key: %s", failure)
	}
	must.OK(t, os.Chown(filepath.Join(root, "v.key"), serviceUID, serviceUID))
	if _, failure := evalInKeylime(t, root, load); failure != "" {
		t.Errorf("service-owned key: %s", failure)
	}
	_, otherKey := testca.New(t, "test CA").Issue(t, testca.LeafOptions{Name: "verifier.test"})
	must.OK(t, os.WriteFile(filepath.Join(root, "v.key"), otherKey, 0o600)) // does not match the certificate
	if _, failure := evalInKeylime(t, root, load); !strings.Contains(failure, "KEY_VALUES_MISMATCH") {
		t.Errorf("mismatched key: %s", failure)
	}
}

// TestKeylimeNeedsRootInCAFile checks that Keylime rejects a CA file without the root. Python 3.13
// and later accept such a file, but the Rust agent never does.
func TestKeylimeNeedsRootInCAFile(t *testing.T) {
	root, _, _ := newKeylimeRoot(t)
	ca := testca.New(t, "test CA")
	chain, key := ca.Issue(t, testca.LeafOptions{Name: "verifier.test", Usages: []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth, x509.ExtKeyUsageClientAuth}})
	for name, text := range map[string][]byte{"v.crt": chain, "v.key": key, "seed.crt": ca.IntermediatePEM, "ours.crt": ca.Bundle()} {
		must.OK(t, os.WriteFile(filepath.Join(root, name), text, 0o644))
	}
	withoutRoot := "unable to get issuer certificate"
	if exec.CommandContext(t.Context(), pythonPath(t), "-c", "import sys; sys.exit(sys.version_info < (3, 13))").Run() == nil {
		withoutRoot = ""
	}
	for bundle, want := range map[string]string{"seed.crt": withoutRoot, "ours.crt": ""} {
		_, failure := evalInKeylime(t, root, `shake("`+root+`", "`+root+`/`+bundle+`")`)
		if want == "" && failure != "" || want != "" && !strings.Contains(failure, want) {
			t.Errorf("%s: %q", bundle, failure)
		}
	}
}

// runTmpfiles applies the owners and modes that Keylime's tmpfiles.d entry sets at every boot.
func runTmpfiles(t *testing.T, root string) {
	t.Helper()
	file, err := os.Open("../../internal/testutil/debian/keylime/keylime-tmpfiles.conf")
	must.OK(t, err)
	defer file.Close()
	command := exec.CommandContext(t.Context(), "systemd-tmpfiles", "--create", "--root="+root, "-")
	command.Stdin = file
	if output, err := command.CombinedOutput(); err != nil {
		t.Logf("%v: %s", err, output) // some tmpfiles.d entries may fail, which is harmless here
	}
}

// Keylime's tmpfiles.d entry makes a directory below /etc/keylime inaccessible, but does not follow
// a symlink.
func TestTmpfilesKeepsSymlinkedCertsReadable(t *testing.T) {
	root, newDropIn, install := newKeylimeRoot(t)
	for name, text := range map[string]string{"passwd": "root:x:0:0::/:/bin/sh\nkeylime:x:4711:4711::/:/bin/sh\ntss:x:1:1::/:/bin/sh\n", "group": "root:x:0:\nkeylime:x:4711:\ntss:x:1:\n"} {
		must.OK(t, os.WriteFile(filepath.Join(root, "etc", name), []byte(text), 0o644))
	}
	chain, key := testca.New(t, "test CA").Issue(t, testca.LeafOptions{Name: "verifier.test"})
	for _, dir := range []string{ConfigDir + "/byhand", "/srv/set"} {
		must.OK(t, os.MkdirAll(filepath.Join(root, dir), 0o755))
		for name, text := range map[string][]byte{"v.crt": chain, "v.key": key} {
			must.OK(t, os.WriteFile(filepath.Join(root, dir, name), text, 0o644))
		}
	}
	must.OK(t, os.Symlink(root+"/srv/set", filepath.Join(root, CertsDir)))
	for _, mode := range modes {
		install(newDropIn(mode, Verifier))
		runTmpfiles(t, root)
		for dir, want := range map[string]string{"byhand": "PermissionError", "certs": ""} {
			certDir := root + ConfigDir + "/" + dir
			_, failure := evalInKeylime(t, root, "str(web_util.generate_tls_context('"+certDir+"/v.crt', '"+certDir+"/v.key', [], verify_peer_cert=False))")
			if want == "" && failure != "" || want != "" && !strings.Contains(failure, want) {
				t.Errorf("%s after a boot: %q", dir, failure)
			}
		}
		if got, failure := evalInKeylime(t, root, tlsOptionsExpr("verifier", "server")); !cmp.Equal(got, wantTLSOptions("verifier", ClientsBundleFile)) {
			t.Errorf("%s after a boot: %v %s", mode, got, failure)
		}
		if err := newDropIn(mode, Verifier).CheckOverrides(root, nil); err != nil {
			t.Errorf("%s after a boot: %v", mode, err)
		}
	}
}
