// SPDX-License-Identifier: Apache-2.0

package e2e_test

import (
	"bytes"
	"context"
	"crypto/x509"
	"encoding/json"
	"errors"
	"slices"
	"strings"
	"testing"
	"time"

	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/testnet"
	"funlab.casa/omen/internal/testutil/wait"
)

const daemonLog = testnet.DaemonLog

// A daemon is an "omen-agent run" process on a host.
type daemon struct{ *testnet.Daemon }

// startDaemon starts "omen-agent run" on h. The process logs to daemonLog.
func startDaemon(ctx context.Context, t *testing.T, h *testnet.Host) *daemon {
	t.Helper()
	return &daemon{must.Get(h.StartDaemon(ctx))(t)}
}

// terminate sends SIGTERM to the daemon and returns its exit code.
func (d *daemon) terminate(ctx context.Context, t *testing.T) int {
	t.Helper()
	return must.Get(d.Terminate(ctx))(t)
}

func (d *daemon) signal(ctx context.Context, t *testing.T, name string) {
	t.Helper()
	must.OK(t, d.Signal(ctx, name))
}

// waitForLog waits until the log of "omen-agent run" contains want.
func waitForLog(ctx context.Context, t *testing.T, h *testnet.Host, want string) {
	t.Helper()
	must.OK(t, h.WaitForDaemonLog(ctx, testTimeout, want))
}

// TestDaemonRenewsOnlyWhenDue checks that the daemon renews immediately if no certificate is
// installed, does not renew if none is due, and exits cleanly on SIGTERM. It also covers
// configuration reloads and a rejected login.
func TestDaemonRenewsOnlyWhenDue(t *testing.T) {
	t.Parallel()
	ctx, env := sharedEnv(t)
	h := env.addHost(ctx, t, "run", testnet.Agent)

	d := startDaemon(ctx, t, h.Host)
	waitForLog(ctx, t, h.Host, "msg=renewed host=run generation=1")
	h.checkServesInstalled(ctx, t)
	if code := d.terminate(ctx, t); code != 0 {
		t.Errorf("exit code after SIGTERM = %d, want 0", code)
	}
	leaf := h.servedCertificate(ctx, t)
	loginsBefore := env.countLogins(t, "run")
	if loginsBefore == 0 {
		t.Error("the audit log has no login")
	}

	d = startDaemon(ctx, t, h.Host)
	waitForLog(ctx, t, h.Host, `msg="certificates valid until `)
	if code := d.terminate(ctx, t); code != 0 {
		t.Errorf("exit code after SIGTERM = %d, want 0", code)
	}
	if got := currentGeneration(t, h.Host); got != "gen-000001" || env.countLogins(t, "run") != loginsBefore {
		t.Errorf("no renewal was due, but the current generation is %s after %d logins", got, env.countLogins(t, "run"))
	}
	h.checkServes(ctx, t, leaf)
	leaf = h.checkConfigReload(ctx, t)

	h.enrolWithPCRDigest(ctx, t, "0000000000000000000000000000000000000000000000000000000000000000")
	must.Get(h.MustRun(ctx, "rm", "-r", "/var/lib/omen-agent/keylime/current"))(t)
	d = startDaemon(ctx, t, h.Host)
	waitForLog(ctx, t, h.Host, `level=ERROR msg="OpenBao refused the request; an operator needs to fix the cause"`)
	waitForLog(ctx, t, h.Host, "refused: boot-policy")
	waitForLog(ctx, t, h.Host, `remedy="OpenBao does not accept the boot state of this machine`)
	h.checkAlarmSentOnce(ctx, t, d)
	if code := d.terminate(ctx, t); code != 0 {
		t.Errorf("exit code after SIGTERM = %d, want 0", code)
	}
	h.checkServes(ctx, t, leaf)
}

// checkAlarmSentOnce checks that reloading the configuration does not repeat an alarm notification.
func (h *testHost) checkAlarmSentOnce(ctx context.Context, t *testing.T, d *daemon) {
	t.Helper()
	const alarm, reloaded = "msg=alarm event=alarm kind=not-installed", `msg="configuration reloaded"`
	// Reload twice. The daemon handles the second SIGHUP only after it has finished the work that
	// the first one caused.
	for range 2 {
		before := strings.Count(string(must.Get(h.ReadFile(daemonLog))(t)), reloaded)
		d.signal(ctx, t, "HUP")
		must.OK(t, wait.Poll(ctx, func(context.Context) error {
			text, err := h.ReadFile(daemonLog)
			if err == nil && strings.Count(string(text), reloaded) == before {
				err = errors.New("the configuration has not been reloaded yet")
			}
			return err
		}))
	}
	if text := string(must.Get(h.ReadFile(daemonLog))(t)); strings.Count(text, alarm) != 1 {
		t.Errorf("the alarm was sent %d times, want once:\n%s", strings.Count(text, alarm), text)
	}
}

// checkConfigReload starts a daemon and sends it SIGHUP twice: first with an invalid configuration,
// and then with one that has fewer DNS names. It returns the certificate that is served afterwards.
func (h *testHost) checkConfigReload(ctx context.Context, t *testing.T) *x509.Certificate {
	t.Helper()
	d := startDaemon(ctx, t, h.Host)
	waitForLog(ctx, t, h.Host, `msg="services can start"`)
	validConfig := must.Get(h.ReadFile(testnet.AgentConfig))(t)
	must.OK(t, h.WriteFile(testnet.AgentConfig, append(slices.Clone(validConfig), "nonsense = 1\n"...), 0o644))
	d.signal(ctx, t, "HUP")
	waitForLog(ctx, t, h.Host, "cannot use the new configuration; keeping the old one")
	fewerNames := bytes.Replace(validConfig, []byte(`"localhost"`), nil, 1)
	if bytes.Equal(validConfig, fewerNames) {
		t.Fatalf("agent.toml has no DNS name to remove:\n%s", validConfig)
	}
	must.OK(t, h.WriteFile(testnet.AgentConfig, fewerNames, 0o644))
	d.signal(ctx, t, "HUP")
	waitForLog(ctx, t, h.Host, `cause="the configuration has changed"`)
	waitForLog(ctx, t, h.Host, "msg=renewed host=run generation=2")
	h.checkServesInstalled(ctx, t)
	leaf := h.servedCertificate(ctx, t)
	if slices.Contains(leaf.DNSNames, "localhost") {
		t.Errorf("DNS names = %v, want no localhost", leaf.DNSNames)
	}
	if code := d.terminate(ctx, t); code != 0 {
		t.Errorf("exit code after SIGTERM = %d, want 0", code)
	}
	return leaf
}

// enrolWithPCRDigest enrols the host with the given PCR digest instead of its real one.
func (h *testHost) enrolWithPCRDigest(ctx context.Context, t *testing.T, digest string) {
	t.Helper()
	id := must.Get(h.ReadIdentity(ctx))(t)
	id.PCRDigest = digest
	id.Unmeasured = ""
	must.OK(t, h.env.Network.Bao.Enrol(ctx, h.Name, id))
}

// countLogins returns the number of login responses for host in OpenBao's audit log.
func (env *testEnv) countLogins(t *testing.T, host string) int {
	t.Helper()
	count := 0
	for text := range strings.Lines(string(must.Get(env.Spire.ReadFile(testnet.BaoAuditLog))(t))) {
		if !strings.HasSuffix(text, "\n") {
			continue // OpenBao is still writing this entry
		}
		var entry struct {
			Type string `json:"type"`
			Auth struct {
				DisplayName string `json:"display_name"`
			} `json:"auth"`
			Request struct{ Path string } `json:"request"`
		}
		must.OK(t, json.Unmarshal([]byte(text), &entry))
		if entry.Type == "response" && entry.Request.Path == "auth/tpm/login" && strings.HasSuffix(entry.Auth.DisplayName, host) {
			count++
		}
	}
	return count
}

// statusOutput is the output of "omen-agent --output json status".
type statusOutput struct {
	Host         string                       `json:"host"`
	Generation   int                          `json:"generation"`
	LastSuccess  time.Time                    `json:"last_success"`
	NextRenewal  time.Time                    `json:"next_renewal"`
	Failure      *struct{ Step, Rule string } `json:"failure"`
	Certificates []struct {
		Name, Serial, Service string
		NotAfter              time.Time `json:"not_after"`
	} `json:"certificates"`
}

// TestStatusAndVerify checks the output of both commands before the first renewal, on a healthy
// host, and after the service has stopped.
func TestStatusAndVerify(t *testing.T) {
	t.Parallel()
	ctx, env := sharedEnv(t)
	h := env.addHost(ctx, t, "status", testnet.Agent)

	want := map[string]int{"status": 0, "verify": 8}
	for command, code := range want {
		if got := runAgent(ctx, t, h.Host, command); got.Code != code || !strings.Contains(got.Stdout+got.Stderr, "not installed") {
			t.Errorf("before the first renewal, %s exited with code %d:\n%s%s", command, got.Code, got.Stdout, got.Stderr)
		}
	}
	renew(ctx, t, h.Host, 0)
	leaf := must.Get(h.InstalledCertificate("agent"))(t)
	h.checkStatus(ctx, t, leaf.NotAfter)
	if got := runAgent(ctx, t, h.Host, "verify"); got.Code != 0 || strings.Contains(got.Stdout, "FAILED") || strings.Count(got.Stdout, "ok  ") < 4 {
		t.Errorf("on a healthy host, verify exited with code %d:\n%s%s", got.Code, got.Stdout, got.Stderr)
	}

	h.stopService(ctx, t)
	before := snapshotInstallDirs(t, h.Host)
	got := runAgent(ctx, t, h.Host, "verify")
	failureCase{wantCode: 8, wantStep: "probe agent", wantError: `the check "installed certificate is served" failed`}.checkResult(t, got)
	rows := strings.Join(strings.Fields(got.Stdout), " ")
	if !strings.Contains(rows, "FAILED agent installed certificate is served") || !strings.Contains(rows, "ok agent installed valid until") {
		t.Errorf("unexpected verify output:\n%s", got.Stdout)
	}
	checkUnchanged(t, before, snapshotInstallDirs(t, h.Host))
	h.checkStatus(ctx, t, leaf.NotAfter)

	renew(ctx, t, h.Host, 0)
	if got := runAgent(ctx, t, h.Host, "verify"); got.Code != 0 {
		t.Errorf("after another renewal, verify exited with code %d:\n%s%s", got.Code, got.Stdout, got.Stderr)
	}
}

// stopService sends SIGTERM to the host's service, and waits until it no longer accepts
// connections.
func (h *testHost) stopService(ctx context.Context, t *testing.T) {
	t.Helper()
	pid := strings.TrimSpace(string(must.Get(h.ReadFile("/run/omen-agent/" + h.service + ".pid"))(t)))
	must.Get(h.MustRun(ctx, "kill", "-TERM", pid))(t)
	must.OK(t, wait.Poll(ctx, func(ctx context.Context) error {
		if _, err := h.env.Network.ServedCertificate(ctx, h.address); err == nil {
			return errors.New("the service still accepts connections")
		}
		return nil
	}))
}

// checkStatus checks that "omen-agent status" reports a successful renewal, and one certificate
// that expires at notAfter.
func (h *testHost) checkStatus(ctx context.Context, t *testing.T, notAfter time.Time) {
	t.Helper()
	var status statusOutput
	must.OK(t, json.Unmarshal([]byte(runAgent(ctx, t, h.Host, "--output", "json", "status").Stdout), &status))
	if status.Host != h.Name || status.Generation < 1 || status.LastSuccess.IsZero() || status.Failure != nil || len(status.Certificates) != 1 {
		t.Errorf("status is %+v", status)
		return
	}
	c := status.Certificates[0]
	if c.Name != "agent" || c.Serial == "" || c.Service != "/usr/bin/keylime_agent" || !c.NotAfter.Equal(notAfter) {
		t.Errorf("status of the certificate is %+v", c)
	}
	if !status.NextRenewal.After(time.Now()) || !status.NextRenewal.Before(notAfter) {
		t.Errorf("next renewal %v", status.NextRenewal)
	}
	text := runAgent(ctx, t, h.Host, "status").Stdout
	for _, want := range []string{"host          " + h.Name, "generation", "serial " + c.Serial, "last renewal", "next renewal"} {
		if !strings.Contains(text, want) {
			t.Errorf("no %q in:\n%s", want, text)
		}
	}
}

// readDirFiles returns the content of each file in dir, keyed by file name.
func readDirFiles(t *testing.T, h *testnet.Host, dir string) map[string]string {
	t.Helper()
	files := map[string]string{}
	for _, entry := range must.Get(h.ReadDir(dir))(t) {
		files[entry.Name()] = string(must.Get(h.ReadFile(dir + "/" + entry.Name()))(t))
	}
	return files
}
