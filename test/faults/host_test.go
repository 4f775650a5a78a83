// SPDX-License-Identifier: Apache-2.0

package faults_test

import (
	"context"
	"crypto/x509"
	"encoding/json"
	"encoding/pem"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/testnet"
)

const stateDir = "/var/lib/omen-agent"

// A testHost is a simulated host that reaches both OpenBao and its TPM through fault-injecting
// proxies.
type testHost struct {
	*testnet.Host
	env          *testEnv
	networkProxy *networkProxy
	tpmProxy     *tpmProxy
	config       string // content of agent.toml
	ttl          string // certificate lifetime in agent.toml

	daemon           *testnet.Daemon
	stateBeforeFault hostState // state before the fault
}

// hostState holds the installed certificates of both certificate sets, and the certificate that the
// Keylime agent serves.
type hostState struct {
	served     *x509.Certificate
	agent, web *x509.Certificate // installed certificates
	generation string
}

func (h *testHost) readState(ctx context.Context, t *testing.T) (s hostState) {
	t.Helper()
	s.served = must.Get(h.env.Network.ServedCertificate(ctx, h.IP+":9002"))(t)
	s.agent = must.Get(h.InstalledCertificate("agent"))(t)
	block, _ := pem.Decode(must.Get(h.ReadFile("/etc/web/omen/web.crt"))(t))
	s.web = must.Get(x509.ParseCertificate(block.Bytes))(t)
	s.generation = must.Get(h.Readlink(stateDir + "/keylime/current"))(t)
	return s
}

// forceRenewal makes a renewal due by changing both certificates' TTLs in agent.toml.
func (h *testHost) forceRenewal(t *testing.T) {
	t.Helper()
	next := map[string]string{"24h": "23h", "23h": "24h"}[h.ttl]
	h.config = strings.ReplaceAll(h.config, fmt.Sprintf("ttl = %q", h.ttl), fmt.Sprintf("ttl = %q", next))
	h.ttl = next
	must.OK(t, h.WriteFile(testnet.AgentConfig, []byte(h.config), 0o644))
}

// startRenewal records the host's state and starts "omen-agent run", which renews immediately.
func (h *testHost) startRenewal(ctx context.Context, t *testing.T) {
	t.Helper()
	h.stateBeforeFault = h.readState(ctx, t)
	h.forceRenewal(t)
	h.daemon = must.Get(h.StartDaemon(ctx))(t)
}

// stopDaemon stops "omen-agent run", and checks that it was still running and exits cleanly.
func (h *testHost) stopDaemon(ctx context.Context, t *testing.T) {
	t.Helper()
	if code, err := h.daemon.Terminate(ctx); code != 0 || err != nil {
		t.Errorf("omen-agent run: exit code %d, %v", code, err)
	}
}

// waitForLog waits until the log of "omen-agent run" contains want.
func (h *testHost) waitForLog(ctx context.Context, t *testing.T, timeout time.Duration, want string) {
	t.Helper()
	must.OK(t, h.WaitForDaemonLog(ctx, timeout, want))
}

// checkUnchanged checks that the host's certificates and generation are the same as before the
// fault.
func (h *testHost) checkUnchanged(ctx context.Context, t *testing.T) {
	t.Helper()
	current := h.readState(ctx, t)
	if !current.served.Equal(h.stateBeforeFault.served) || !current.agent.Equal(h.stateBeforeFault.agent) || !current.web.Equal(h.stateBeforeFault.web) || current.generation != h.stateBeforeFault.generation {
		t.Errorf("the host's certificates have changed: current generation %s, previously %s", current.generation, h.stateBeforeFault.generation)
	}
}

// checkRenewed checks that both certificate sets have new certificates, that the Keylime agent
// serves its new certificate, and that no failure or temporary file remains.
func (h *testHost) checkRenewed(ctx context.Context, t *testing.T) {
	t.Helper()
	current := h.readState(ctx, t)
	h.checkCertificatesReplaced(t, current)
	if !current.served.Equal(current.agent) {
		t.Errorf("%x is served, and %x installed", current.served.SerialNumber, current.agent.SerialNumber)
	}
	if failure := h.lastFailure(ctx, t); failure != nil {
		t.Errorf("status still reports the failure %+v", failure)
	}
	h.checkNoLeftovers(ctx, t)
}

// checkCertificatesReplaced checks that both installed certificates differ from those before the
// fault.
func (h *testHost) checkCertificatesReplaced(t *testing.T, current hostState) {
	t.Helper()
	if current.agent.Equal(h.stateBeforeFault.agent) || current.web.Equal(h.stateBeforeFault.web) {
		t.Error("a certificate was not renewed")
	}
}

// renewalFailure describes a failed renewal in the JSON output of "omen-agent status".
type renewalFailure struct{ Step, Error string }

// lastFailure returns the failure that "omen-agent status" reports, or nil if the last attempt
// succeeded.
func (h *testHost) lastFailure(ctx context.Context, t *testing.T) *renewalFailure {
	t.Helper()
	var status struct{ Failure *renewalFailure }
	must.OK(t, json.Unmarshal([]byte(must.Get(h.MustRunAgent(ctx, "--output", "json", "status"))(t).Stdout), &status))
	return status.Failure
}

// checkFailedAt checks that "omen-agent status" reports a failure at one of the given steps, and
// that the host is unchanged.
func (h *testHost) checkFailedAt(ctx context.Context, t *testing.T, steps ...string) {
	t.Helper()
	if failure := h.lastFailure(ctx, t); failure == nil || !slices.Contains(steps, failure.Step) {
		t.Errorf("status reports the failure %+v, want one of the steps %v", failure, steps)
	}
	h.checkUnchanged(ctx, t)
}

// checkNoLeftovers checks that no TPM objects, temporary files or surplus generations remain.
func (h *testHost) checkNoLeftovers(ctx context.Context, t *testing.T) {
	t.Helper()
	if leaked, err := h.tpmProxy.leakedHandles(); err != nil || leaked > 0 {
		t.Errorf("%d objects or sessions are left in the TPM: %v", leaked, err)
	}
	for name := range strings.Lines(must.Get(h.MustRun(ctx, "find", stateDir, "/run/omen-agent", "/etc/keylime", "/etc/web"))(t).Stdout) {
		if strings.Contains(baseName(name), ".new") || strings.Contains(baseName(name), ".json-") || strings.HasPrefix(baseName(name), "refused-") {
			t.Errorf("leftover file: %s", name)
		}
	}
	for _, dir := range []string{stateDir + "/keylime", stateDir + "/web", "/run/omen-agent/keylime", "/run/omen-agent/web"} {
		generations := 0
		for _, entry := range must.Get(h.ReadDir(dir))(t) {
			if strings.HasPrefix(entry.Name(), "gen-") {
				generations++
			}
		}
		if generations > 2 {
			t.Errorf("%d generations in %s", generations, dir)
		}
	}
}
