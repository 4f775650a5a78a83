// SPDX-License-Identifier: Apache-2.0

package e2e_test

import (
	"context"
	"maps"
	"path/filepath"
	"strings"
	"testing"

	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/testnet"
)

// A failureCase is one reason for a command to fail, with the expected result. inject causes the
// problem, and registers a cleanup that undoes it.
type failureCase struct {
	name      string
	inject    func(ctx context.Context, t *testing.T, h *testHost)
	wantCode  int
	wantStep  string // prefix of the error message
	wantError string // substring of the error message
	wantHint  string // substring of the hint
}

// badInputCases are problems that make a renewal fail immediately. They run one after another on
// the same host. Misbehaving servers are covered in badserver_test.go.
var badInputCases = []failureCase{
	{"configuration with an unknown key", withConfigChange(`role      = "keylime"`, "role = \"keylime\"\nskip_verify = true"),
		2, "/etc/omen-agent/agent.toml:6", `unknown key "openbao.skip_verify"`, "remove the line"},
	{"configuration is not valid TOML", withConfigChange("[pki]", "[pki"),
		2, "/etc/omen-agent/agent.toml:12", "expected", "the format is TOML"},
	{"configuration is world-writable", withShellCommand("chmod 0666 /etc/omen-agent/agent.toml", "chmod 0644 /etc/omen-agent/agent.toml"),
		2, testnet.AgentConfig, "can be written by users other than root", "no user but root can change"},
	{"anchor file missing", withConfigChange(testnet.AnchorFile, "/etc/omen-agent/absent.pem"),
		2, "/etc/omen-agent/agent.toml:13", "/etc/omen-agent/absent.pem: no such file", "name a PEM file with the trusted root certificate"},
	{"TPM absent", withConfigChange("unix:/", "unix:/absent/"),
		5, "tpm", "no TPM found", "set device in [tpm]"},
	{"TPM device node missing", withConfigChange(`device    = "unix:`, `device    = "/dev/tpmrm7" # "`),
		5, "tpm", "open TPM /dev/tpmrm7: no TPM found", "set device in [tpm]"},
	{"TPM busy", holdTPMLock,
		5, "tpm", "the TPM is in use by another program", "another program is using the TPM"},
	{"OpenBao's CA is not trusted", useWrongBaoCA,
		4, "challenge", "unknown-ca", "which is not trusted"},
	{"OpenBao's certificate has a different name", withConfigChange("auth_path =", "tls_server_name = \"other.funlab.casa\"\nauth_path ="),
		4, "challenge", "bad-certificate", "tls_server_name"},
	{"host not enrolled", deleteEnrolment,
		3, "login", "refused: host-unknown (HTTP 403)", "add this host to fleet.toml"},
	{"auth role missing", withConfigChange(`"keylime"`, `"absent"`),
		3, "challenge", "refused: role (HTTP 403)", "check role in agent.toml. The role does not exist"},
	{"auth method missing", withConfigChange(`"auth/tpm"`, `"auth/absent"`),
		3, "challenge", "denied (HTTP 403)", "check that the auth method is mounted at auth_path"},
	{"audience not accepted by the server", withConfigChange(testnet.BaoAddress+`"]`, "https://"+testnet.SpireIP+":8200\"]\ntls_server_name = \"spire.funlab.casa\""),
		3, "login", "refused: audience (HTTP 403)", "must list the address, namespace and mount"},
	{"host policy missing", deleteHostPolicy,
		6, "sign verifier", "denied (HTTP 403)", "the host's policy omen-host-<host> must allow update"},
	{"sign path of another host", withConfigChange(`profile = "keylime-verifier"`, "profile = \"keylime-verifier\"\nrole = \"spire.server\""),
		6, "sign verifier", "denied (HTTP 403)", "the host's policy"},
	{"name that the PKI role does not allow", withConfigChange(`common_name = "`, `common_name = "x.`),
		6, "sign verifier", "rejected (HTTP 400): common name x.bad.keylime.funlab.casa not allowed", "the PKI role <host>.<usage>"},
	{"PKI role missing", deletePKIRole,
		6, "sign verifier", "rejected (HTTP 400): unknown role: bad.server", "the PKI role <host>.<usage> must exist"},
	{"certificate has an extra usage", withRoleChange(map[string]any{"client_flag": true}),
		6, "check verifier", "rule usage: the extended key usage is not exactly serverAuth", "correct the PKI role"},
	{"certificate has different names", withRoleChange(map[string]any{"use_csr_sans": false}),
		6, "check verifier", "rule name", "correct the PKI role"},
	{"certificate lifetime exceeds the request", withRoleChange(map[string]any{"not_before_duration": "3600s"}),
		6, "check verifier", "rule validity: the lifetime is 25h0m0s, but 24h0m0s was requested", "not_before_duration"},
	{"root expired", useExpiredRoot,
		6, "check verifier", "rule issuer-expired", "a CA of the PKI mount has expired"},
	{"anchor is a different root", useWrongAnchor,
		6, "check verifier", "rule chain", "copy the root certificate of the PKI mount"},
	{"disk full", fillStateDisk,
		7, "install", "no space left on device", "free some space"},
	{"disk read-only", withShellCommand("mount --bind /var/lib/omen-agent /var/lib/omen-agent && mount -o remount,bind,ro /var/lib/omen-agent", "umount /var/lib/omen-agent"),
		7, "install", "read-only file system", "writable"},
	{"service user missing", deleteKeylimeUser,
		7, "install", "certificate verifier: missing service user", "that user must exist"},
	{"drop-in overrides the managed settings", addOverridingDropIn,
		7, "install", "/etc/keylime/verifier.conf.d/90-site.conf: server_cert: setting is overridden", "remove the setting from that file"},
	{"Keylime configuration file missing", withShellCommand("mv /etc/keylime/verifier.conf /run/verifier.conf", "mv /run/verifier.conf /etc/keylime/verifier.conf"),
		7, "install", "verifier.conf: main configuration file is missing", "Keylime needs verifier.conf"},
	{"another omen-agent holds the lock", holdInstallLock,
		7, "install", "another omen-agent is installing", "wait for the other process to finish"},
}

// enableLegacyTimer installs and enables the systemd timer that renewed the certificates before
// Omen, until the test ends.
func enableLegacyTimer(ctx context.Context, t *testing.T, h *testHost) {
	t.Helper()
	const link = "/etc/systemd/system/timers.target.wants/renew-keylime-certs.timer"
	legacy, err := testnet.ReadLegacyRenewal()
	must.OK(t, err)
	files := map[string][]byte{testnet.LegacyScriptFile: legacy.Script, testnet.LegacyServiceFile: legacy.Service, testnet.LegacyTimerFile: legacy.Timer}
	for path, content := range files {
		must.Get(h.MustRun(ctx, "mkdir", "-p", filepath.Dir(path), filepath.Dir(link)))(t)
		must.OK(t, h.WriteFile(path, content, 0o755))
		t.Cleanup(func() { must.Get(h.MustRun(context.WithoutCancel(ctx), "rm", path))(t) })
	}
	withShellCommand("ln -s "+testnet.LegacyTimerFile+" "+link, "rm "+link)(ctx, t, h)
}

// TestFailedRenewalKeepsInstalledCertificate checks that, for each of badInputCases, omen-agent
// exits with a clear error and the previous certificate is still installed and served. It also
// checks that an enabled legacy renewal timer does not prevent a renewal, and that "omen-agent
// status" reports the timer.
func TestFailedRenewalKeepsInstalledCertificate(t *testing.T) {
	t.Parallel()
	ctx, env := sharedEnv(t)
	h := env.addHost(ctx, t, "bad", testnet.Verifier)
	renew(ctx, t, h.Host, 0)
	for _, tc := range badInputCases {
		t.Run(tc.name, func(t *testing.T) {
			tc.inject(ctx, t, h)
			tc.renewAndCheck(ctx, t, h)
		})
	}
	before := currentGeneration(t, h.Host)
	enableLegacyTimer(ctx, t, h)
	if output := runAgent(ctx, t, h.Host, "status").Stdout; !strings.Contains(strings.Join(strings.Fields(output), " "), "uses the certificates: renew-keylime-certs.timer") {
		t.Errorf("status does not mention the legacy timer:\n%s", output)
	}
	renew(ctx, t, h.Host, 0)
	if currentGeneration(t, h.Host) == before {
		t.Error("the final renewal did not create a new generation")
	}
	h.checkServesInstalled(ctx, t)
}

// renewAndCheck runs one renewal and checks its result. It also checks that the files on disk and
// the served certificate are unchanged.
func (c failureCase) renewAndCheck(ctx context.Context, t *testing.T, h *testHost) {
	t.Helper()
	files := snapshotInstallDirs(t, h.Host)
	leaf := h.servedCertificate(ctx, t)
	c.checkResult(t, runAgent(ctx, t, h.Host, "renew"))
	checkUnchanged(t, files, snapshotInstallDirs(t, h.Host))
	h.checkServes(ctx, t, leaf)
}

// checkResult checks the exit code, the error message and the hint in result.
func (c failureCase) checkResult(t *testing.T, result testnet.Result) {
	t.Helper()
	if result.Code != c.wantCode {
		t.Errorf("exit code = %d, want %d", result.Code, c.wantCode)
	}
	message := lineWithPrefix(result.Stderr, "omen-agent: error: ")
	if !strings.HasPrefix(message, c.wantStep+": ") || !strings.Contains(message, c.wantError) {
		t.Errorf("error = %q, want step %s and substring %q", message, c.wantStep, c.wantError)
	}
	if hint := lineWithPrefix(result.Stderr, "omen-agent: hint: "); !strings.Contains(hint, c.wantHint) {
		t.Errorf("hint = %q, want substring %q", hint, c.wantHint)
	}
	if t.Failed() {
		t.Logf("omen-agent stderr:\n%s", result.Stderr)
	}
}

// lineWithPrefix returns the remainder of the line in text that starts with prefix. It returns ""
// unless there is exactly one such line.
func lineWithPrefix(text, prefix string) string {
	var matches []string
	for line := range strings.Lines(text) {
		if rest, ok := strings.CutPrefix(line, prefix); ok {
			matches = append(matches, strings.TrimSpace(rest))
		}
	}
	if len(matches) != 1 {
		return ""
	}
	return matches[0]
}

// withConfigChange returns an inject function that replaces old with replacement in agent.toml.
func withConfigChange(old, replacement string) func(context.Context, *testing.T, *testHost) {
	return func(_ context.Context, t *testing.T, h *testHost) { h.changeConfig(t, old, replacement) }
}

// withShellCommand returns an inject function that runs the setup command on the host, and runs the
// cleanup command when the test ends.
func withShellCommand(setup, cleanup string) func(context.Context, *testing.T, *testHost) {
	return func(ctx context.Context, t *testing.T, h *testHost) {
		t.Helper()
		t.Cleanup(func() { must.Get(h.MustRun(context.WithoutCancel(ctx), "sh", "-c", cleanup))(t) })
		must.Get(h.MustRun(ctx, "sh", "-ec", setup))(t)
	}
}

// withRoleChange returns an inject function that changes fields of the host's PKI role for server
// certificates.
func withRoleChange(changes map[string]any) func(context.Context, *testing.T, *testHost) {
	return func(ctx context.Context, t *testing.T, h *testHost) {
		t.Helper()
		path := "pki_int/roles/" + h.Name + ".server"
		role := h.env.baoRead(ctx, t, path)
		t.Cleanup(func() { h.env.baoWrite(context.WithoutCancel(ctx), t, path, role) })
		modified := maps.Clone(role)
		maps.Copy(modified, changes)
		h.env.baoWrite(ctx, t, path, modified)
	}
}
