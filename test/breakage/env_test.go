// SPDX-License-Identifier: Apache-2.0

package breakage

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/openbao/openbao/api/v2"

	"funlab.casa/omen/internal/operator/health"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/testnet"
	"funlab.casa/omen/internal/testutil/wait"
)

func TestMain(m *testing.M) { testnet.Main(m.Run) }

const (
	webIP = "10.10.2.101"

	fleetFile = `server = "` + testnet.BaoAddress + `"

[host.web]
ssh     = "` + webIP + `"
nginx   = ["web.example.test", "www.example.test"]
tenant  = "web.example.test"
secrets = ["app"]
`
	// Hosts in the test network have no systemd, and nginx starts only after its first certificate
	// is installed.
	agentFile = `[tpm]
device = %q
[[certificate]]
profile = "nginx"
[certificate.service]
reload = ["/bin/sh", "-c", "! test -e /run/nginx.pid || nginx -c /etc/nginx/test.conf -s reload"]
`
	nginxFile = `pid /run/nginx.pid;
events {}
http {
  server {
    listen 443 ssl;
    ssl_certificate     /etc/nginx/omen/nginx.pem;
    ssl_certificate_key /etc/nginx/omen/nginx.pem;
  }
}
`
	// autoConfirmWrapper defines a shell function that runs omen with --yes, and adds the vendor of
	// the software TPMs to "omen init".
	autoConfirmWrapper = `omen() {
  case $1 in
  init) command omen "$@" --yes --virtual-roots ` + testnet.VendorFile + ` ;;
  apply | enable | quarantine | unban) command omen "$@" --yes ;;
  ca) [ "$2" != replace ] || set -- "$@" --yes; command omen "$@" ;;
  *) command omen "$@" ;;
  esac
}
`
	hostStateDirs = "etc/omen-agent etc/nginx/omen etc/keylime etc/ssl/omen var/lib/omen-agent run/omen-agent"
)

// A testEnv consists of an OpenBao server, an operator's shell, and an enrolled host named "web".
type testEnv struct {
	t        *testing.T
	network  *testnet.Network
	operator *testnet.Operator
	web      *testnet.Host
	admin    *api.Client

	plans       string // the bao commands that "omen init" and "omen apply" planned
	statusToken string // token with only the policy omen-status
	snapshot    []byte // raft snapshot of the healthy state

	executedHints map[string]bool // commands run from hints, keyed by their first two words
}

func newTestEnv(t *testing.T) *testEnv {
	t.Helper()
	ctx := t.Context()
	network, err := testnet.New()
	must.OK(t, err)
	t.Cleanup(func() { must.OK(t, network.Close()) })
	e := &testEnv{t: t, network: network, executedHints: map[string]bool{}}
	server, err := network.AddHost(ctx, testnet.Spire, testnet.SpireIP)
	must.OK(t, err)
	must.OK(t, network.StartFreshOpenBao(ctx, server))
	e.admin, err = network.Bao.AdminClient(ctx)
	must.OK(t, err)
	e.operator, err = network.NewOperator(ctx)
	must.OK(t, err)
	e.addWebHost()

	e.mustRun("bao secrets enable -path=kv kv-v2")
	e.plans = e.mustRun("omen init --keylime --commands")
	e.mustRun("omen init --keylime")
	e.storeSecret()
	must.OK(t, e.operator.WriteFile("fleet.toml", fleetFile))
	e.plans += e.run("omen plan --commands").Stdout
	e.mustRun("omen apply")
	must.OK(t, e.exitError(e.runOnWeb("nginx -c /etc/nginx/test.conf >/run/nginx.log 2>&1 && omen-agent renew")))
	e.statusToken = strings.TrimSpace(e.mustRun("bao token create -orphan -policy=omen-status -no-default-policy -field=token"))
	e.waitUntilHealthy()
	return e
}

func (e *testEnv) addWebHost() {
	t := e.t
	var err error
	e.web, err = e.network.AddRemoteHost(t.Context(), "web", webIP)
	must.OK(t, err)
	must.OK(t, e.operator.SetUpSSH(t.Context(), e.web))
	must.OK(t, e.network.InstallKeylime(t.Context(), e.web, testnet.Tenant))
	must.OK(t, e.web.WriteFile(testnet.AgentConfig, fmt.Appendf(nil, agentFile, e.web.TPM.Device()), 0o644))
	must.OK(t, e.web.WriteFile("/etc/nginx/test.conf", []byte(nginxFile), 0o644))
}

// forSubtest returns a copy of e that reports failures to t.
func (e *testEnv) forSubtest(t *testing.T) *testEnv {
	copied := *e
	copied.t = t
	return &copied
}

// run runs a command in the operator's shell.
func (e *testEnv) run(command string) testnet.Result {
	e.t.Helper()
	result, err := e.operator.Run(e.t.Context(), autoConfirmWrapper+command)
	must.OK(e.t, err)
	result.Args = []string{command}
	return result
}

var progressLinePattern = regexp.MustCompile(`(?m)^time=\S+ level=INFO .*\n`)

// runOnWeb runs a command as root on the host.
func (e *testEnv) runOnWeb(command string) testnet.Result {
	e.t.Helper()
	result, err := e.web.Run(e.t.Context(), "sh", "-c", command)
	must.OK(e.t, err)
	result.Stderr = progressLinePattern.ReplaceAllString(result.Stderr, "")
	return result
}

func (e *testEnv) exitError(r testnet.Result) error {
	if r.Code == 0 {
		return nil
	}
	return fmt.Errorf("%s: exit code %d\n%s%s", strings.Join(r.Args, " "), r.Code, r.Stdout, r.Stderr)
}

// mustRun runs a command in the operator's shell, and fails the test if the command fails.
func (e *testEnv) mustRun(command string) string {
	e.t.Helper()
	result := e.run(command)
	must.OK(e.t, e.exitError(result))
	return result.Stdout + result.Stderr
}

// storeSecret stores the secret app. It retries, because a new or upgraded KV mount rejects writes at first.
func (e *testEnv) storeSecret() {
	e.t.Helper()
	wait.ForSuccess(e.t, waitTimeout, func(context.Context) error { return e.exitError(e.run("bao kv put kv/shared/app password=first")) })
}

// expect runs a command in the operator's shell, and checks its exit code and its output.
func (e *testEnv) expect(command string, code int, texts ...string) string {
	e.t.Helper()
	result := e.run(command)
	output := result.Stdout + result.Stderr
	if result.Code != code {
		e.t.Fatalf("%s: exit code %d, want %d\n%s", command, result.Code, code, output)
	}
	for _, text := range texts {
		if !strings.Contains(output, text) {
			e.t.Errorf("%s does not print %q:\n%s", command, text, output)
		}
	}
	return output
}

// wantRenewal checks that the host renews, and that "omen status" then exits with 0.
func (e *testEnv) wantRenewal() {
	e.t.Helper()
	e.mustRun("omen ca --pem >current-roots.pem")
	must.OK(e.t, e.renew("current-roots.pem"))
	e.expect("omen status", 0)
}

// waitTimeout limits every wait for a change in OpenBao or on the host.
const waitTimeout = 5 * time.Minute

// statusResult is the parsed result of "omen status".
type statusResult struct {
	health.Report
	code   int
	output string
}

// status runs "omen status" with a token that has only the policy omen-status.
func (e *testEnv) status() statusResult {
	e.t.Helper()
	result := e.run("BAO_TOKEN=" + e.statusToken + " omen status --output json")
	got := statusResult{code: result.Code, output: result.Stdout + result.Stderr}
	if result.Stdout != "" {
		must.OK(e.t, json.Unmarshal([]byte(result.Stdout), &got.Report))
		got.output = ""
		for _, f := range got.Findings {
			got.output += fmt.Sprintf("%s: %s %s %s\n", f.Level, f.Message, f.Hint, f.Command)
		}
	}
	return got
}

// becomesHealthy makes the host log in, and reports whether "omen status" then has no findings. It
// tries twice, because "omen status" ignores a login that happened in the same second in which the
// login settings changed.
func (e *testEnv) becomesHealthy() bool {
	e.t.Helper()
	for range 2 {
		e.runOnWeb("omen-agent report")
		if got := e.status(); got.code == 0 && len(got.Findings) == 0 {
			return true
		}
		e.waitForNextSecond()
	}
	return false
}

func (e *testEnv) waitUntilHealthy() {
	e.t.Helper()
	if !e.becomesHealthy() {
		e.t.Fatalf("the fleet is not healthy:\n%s", e.status().output)
	}
}

func (e *testEnv) waitForNextSecond() {
	e.t.Helper()
	wait.ForSuccess(e.t, waitTimeout, wait.NextSecond)
}

// takeSnapshot returns a raft snapshot.
func (e *testEnv) takeSnapshot() []byte {
	e.t.Helper()
	var snapshot bytes.Buffer
	must.OK(e.t, e.admin.Sys().RaftSnapshotWithContext(e.t.Context(), &snapshot))
	return snapshot.Bytes()
}

// restoreSnapshot restores a raft snapshot, which OpenBao does in the background. To detect completion,
// it first writes a marker policy. It then waits until the marker is gone and the plugin
// responds.
func (e *testEnv) restoreSnapshot(snapshot []byte) {
	e.t.Helper()
	ctx := e.t.Context()
	const marker = "newer-than-the-snapshot"
	must.OK(e.t, e.admin.Sys().PutPolicyWithContext(ctx, marker, `path "none" { capabilities = ["deny"] }`))
	must.OK(e.t, e.admin.Sys().RaftSnapshotRestoreWithContext(ctx, bytes.NewReader(snapshot), false))
	wait.ForSuccess(e.t, waitTimeout, func(context.Context) error {
		policy, err := e.admin.Sys().GetPolicyWithContext(ctx, marker)
		if err != nil || policy != "" {
			return errors.Join(errors.New("the snapshot is not restored yet"), err)
		}
		host, err := e.admin.Logical().ReadWithContext(ctx, "auth/tpm/host/web")
		if host == nil {
			return errors.Join(errors.New("the plugin does not respond yet"), err)
		}
		return nil
	})
}

// saveState records OpenBao's storage, OpenBao's files and the host's files, so that reset can
// restore them.
func (e *testEnv) saveState() {
	e.t.Helper()
	e.mustRun("omen ca --pem >roots.pem && tar -C / -cf files.tar etc/openbao usr/lib/openbao/plugins " + strings.TrimPrefix(testnet.BaoCAFile, "/"))
	must.OK(e.t, e.exitError(e.runOnWeb("tar -C / --ignore-failed-read -cf /run/state.tar "+hostStateDirs)))
	e.snapshot = e.takeSnapshot()
}

// reset restores the state that saveState recorded.
func (e *testEnv) reset() {
	e.t.Helper()
	e.restoreFiles()
	e.restoreSnapshot(e.snapshot)
	must.OK(e.t, e.exitError(e.runOnWeb("cd / && rm -rf "+hostStateDirs+" && tar -xpf /run/state.tar && omen-agent renew")))
	e.waitUntilHealthy()
}

// restoreFiles restores OpenBao's files, and makes OpenBao load the listener's original
// certificate.
func (e *testEnv) restoreFiles() {
	e.t.Helper()
	e.mustRun("tar -C / -xpf files.tar && pkill -HUP -x bao")
	wait.ForSuccess(e.t, waitTimeout, func(context.Context) error { return e.exitError(e.run("bao status")) })
}

func (e *testEnv) restartOpenBao() {
	e.t.Helper()
	must.OK(e.t, e.network.Bao.Stop())
	must.OK(e.t, e.network.Bao.Start(e.t.Context()))
}
