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
	// The hosts of a world have no systemd, and nginx only starts once it has its first certificate.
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
	// confirming makes the operator's shell answer yes, and add the option that virtual machines need.
	confirming = `omen() {
  case $1 in
  init) command omen "$@" --yes --virtual-roots ` + testnet.VendorFile + ` ;;
  apply | enable | quarantine | release) command omen "$@" --yes ;;
  ca) [ "$2" != replace ] || set -- "$@" --yes; command omen "$@" ;;
  *) command omen "$@" ;;
  esac
}
`
	hostState = "etc/omen-agent etc/nginx/omen etc/keylime etc/ssl/omen var/lib/omen-agent run/omen-agent"
)

// A site is an OpenBao with an operator, and the enrolled host web.
type site struct {
	t        *testing.T
	world    *testnet.World
	operator *testnet.Operator
	web      *testnet.Host
	admin    *api.Client

	plans    string // the bao commands that omen init and omen apply planned
	token    string // with the policy omen-status
	snapshot []byte // of the healthy site

	remedies map[string]bool // the commands that were run as remedies, by their first two words
}

func newSite(t *testing.T) *site {
	t.Helper()
	ctx := t.Context()
	w, err := testnet.New()
	must.OK(t, err)
	t.Cleanup(func() { must.OK(t, w.Close()) })
	s := &site{t: t, world: w, remedies: map[string]bool{}}
	server, err := w.AddHost(ctx, testnet.Spire, testnet.SpireIP)
	must.OK(t, err)
	must.OK(t, w.StartNewOpenBao(ctx, server))
	s.admin, err = w.Bao.Admin(ctx)
	must.OK(t, err)
	s.operator, err = w.NewOperator(ctx)
	must.OK(t, err)
	s.addWeb()

	s.sh("bao secrets enable -path=kv kv-v2")
	s.plans = s.sh("omen init --keylime --commands")
	s.sh("omen init --keylime")
	s.eventually(func() error { return s.failure(s.run("bao kv put kv/shared/app password=first")) })
	must.OK(t, s.operator.Write("fleet.toml", fleetFile))
	s.plans += s.run("omen plan --commands").Stdout
	s.sh("omen apply")
	must.OK(t, s.failure(s.runOnWeb("nginx -c /etc/nginx/test.conf >/run/nginx.log 2>&1 && omen-agent renew")))
	s.sh("command omen init --policies | sh -e")
	s.token = strings.TrimSpace(s.sh("bao token create -orphan -policy=omen-status -no-default-policy -field=token"))
	s.awaitHealthy()
	return s
}

func (s *site) addWeb() {
	t := s.t
	var err error
	s.web, err = s.world.AddFarHost(t.Context(), "web", webIP)
	must.OK(t, err)
	must.OK(t, s.operator.LetIn(t.Context(), s.web))
	must.OK(t, s.world.InstallKeylime(t.Context(), s.web, testnet.Tenant))
	must.OK(t, s.web.WriteFile(testnet.AgentConfig, fmt.Appendf(nil, agentFile, s.web.TPM.Device()), 0o644))
	must.OK(t, s.web.WriteFile("/etc/nginx/test.conf", []byte(nginxFile), 0o644))
}

// in returns the site for a subtest.
func (s *site) in(t *testing.T) *site {
	copied := *s
	copied.t = t
	return &copied
}

// run runs a command in the operator's shell.
func (s *site) run(command string) testnet.Result {
	s.t.Helper()
	result, err := s.operator.Types(s.t.Context(), confirming+command)
	must.OK(s.t, err)
	result.Args = []string{command}
	return result
}

var progressLines = regexp.MustCompile(`(?m)^time=\S+ level=INFO .*\n`)

// runOnWeb runs a command as root on the host.
func (s *site) runOnWeb(command string) testnet.Result {
	s.t.Helper()
	result, err := s.web.Run(s.t.Context(), "sh", "-c", command)
	must.OK(s.t, err)
	result.Stderr = progressLines.ReplaceAllString(result.Stderr, "")
	return result
}

func (s *site) failure(r testnet.Result) error {
	if r.Code == 0 {
		return nil
	}
	return fmt.Errorf("%s: exit code %d\n%s%s", strings.Join(r.Args, " "), r.Code, r.Stdout, r.Stderr)
}

// sh runs a command in the operator's shell, and fails the test if the command fails.
func (s *site) sh(command string) string {
	s.t.Helper()
	result := s.run(command)
	must.OK(s.t, s.failure(result))
	return result.Stdout + result.Stderr
}

// expect runs a command in the operator's shell, and checks its exit code and its output.
func (s *site) expect(command string, code int, texts ...string) string {
	s.t.Helper()
	result := s.run(command)
	output := result.Stdout + result.Stderr
	if result.Code != code {
		s.t.Fatalf("%s: exit code %d, want %d\n%s", command, result.Code, code, output)
	}
	for _, text := range texts {
		if !strings.Contains(output, text) {
			s.t.Errorf("%s does not print %q:\n%s", command, text, output)
		}
	}
	return output
}

func (s *site) eventually(condition func() error) {
	s.t.Helper()
	ctx, cancel := context.WithTimeout(s.t.Context(), 5*time.Minute)
	defer cancel()
	must.OK(s.t, wait.Poll(ctx, func(context.Context) error { return condition() }))
}

// status is the result of omen status.
type status struct {
	health.Report
	code   int
	output string
}

// status runs omen status with a token that has only the policy omen-status.
func (s *site) status() status {
	s.t.Helper()
	result := s.run("BAO_TOKEN=" + s.token + " omen status --output json")
	got := status{code: result.Code, output: result.Stdout + result.Stderr}
	if result.Stdout != "" {
		must.OK(s.t, json.Unmarshal([]byte(result.Stdout), &got.Report))
		got.output = ""
		for _, f := range got.Findings {
			got.output += fmt.Sprintf("%s: %s %s %s\n", f.Level, f.Message, f.Remedy, f.Command)
		}
	}
	return got
}

// becomesHealthy makes the host log in, and reports whether omen status then has no findings at all.
// It tries twice, because a login in the same second as a change of the login settings does not count.
func (s *site) becomesHealthy() bool {
	s.t.Helper()
	for range 2 {
		s.runOnWeb("omen-agent report")
		if got := s.status(); got.code == 0 && len(got.Findings) == 0 {
			return true
		}
		s.awaitNextSecond()
	}
	return false
}

func (s *site) awaitHealthy() {
	s.t.Helper()
	if !s.becomesHealthy() {
		s.t.Fatalf("the site is not healthy:\n%s", s.status().output)
	}
}

func (s *site) awaitNextSecond() {
	second := time.Now().Unix()
	s.eventually(func() error {
		if time.Now().Unix() == second {
			return errors.New("the clock stands still")
		}
		return nil
	})
}

// backUp returns a raft snapshot.
func (s *site) backUp() []byte {
	s.t.Helper()
	var snapshot bytes.Buffer
	must.OK(s.t, s.admin.Sys().RaftSnapshotWithContext(s.t.Context(), &snapshot))
	return snapshot.Bytes()
}

// restore restores a raft snapshot. OpenBao does that in the background, so restore waits until a
// policy that is newer than the snapshot is gone, and the plugin responds.
func (s *site) restore(snapshot []byte) {
	s.t.Helper()
	ctx := s.t.Context()
	const marker = "newer-than-the-snapshot"
	must.OK(s.t, s.admin.Sys().PutPolicyWithContext(ctx, marker, `path "none" { capabilities = ["deny"] }`))
	must.OK(s.t, s.admin.Sys().RaftSnapshotRestoreWithContext(ctx, bytes.NewReader(snapshot), false))
	s.eventually(func() error {
		policy, err := s.admin.Sys().GetPolicyWithContext(ctx, marker)
		if err != nil || policy != "" {
			return errors.Join(errors.New("the snapshot is not restored yet"), err)
		}
		host, err := s.admin.Logical().ReadWithContext(ctx, "auth/tpm/host/web")
		if host == nil {
			return errors.Join(errors.New("the plugin does not respond yet"), err)
		}
		return nil
	})
}

// save records the state of OpenBao, of its files and of the host, for reset.
func (s *site) save() {
	s.t.Helper()
	s.sh("omen ca --pem >roots.pem && tar -C / -cf files.tar etc/openbao usr/lib/openbao/plugins " + strings.TrimPrefix(testnet.BaoCAFile, "/"))
	must.OK(s.t, s.failure(s.runOnWeb("tar -C / --ignore-failed-read -cf /run/state.tar "+hostState)))
	s.snapshot = s.backUp()
}

// reset returns the site to the state that save has recorded.
func (s *site) reset() {
	s.t.Helper()
	s.restoreFiles()
	s.restore(s.snapshot)
	must.OK(s.t, s.failure(s.runOnWeb("cd / && rm -rf "+hostState+" && tar -xpf /run/state.tar && omen-agent renew")))
	s.awaitHealthy()
}

// restoreFiles restores OpenBao's files, and makes it load the listener's original certificate.
func (s *site) restoreFiles() {
	s.t.Helper()
	s.sh("tar -C / -xpf files.tar && pkill -HUP -x bao")
	s.eventually(func() error { return s.failure(s.run("bao status")) })
}

func (s *site) restartOpenBao() {
	s.t.Helper()
	must.OK(s.t, s.world.Bao.Stop())
	must.OK(s.t, s.world.Bao.Start(s.t.Context()))
}
