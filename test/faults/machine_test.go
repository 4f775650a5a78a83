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

// A testHost is a host with a line to OpenBao and a lead to its TPM.
type testHost struct {
	*testnet.Host
	env          *testEnv
	networkProxy *networkProxy
	tpmProxy     *tpmProxy
	config       string // agent.toml
	ttl          string // that it asks for

	daemon *testnet.Daemon
	before hostState // what was there before the fault
}

// hostState is what a host has: files of both sets, and what it serves.
type hostState struct {
	served     *x509.Certificate
	agent, web *x509.Certificate // installed
	generation string
}

func (h *testHost) readState(ctx context.Context, t *testing.T) (s hostState) {
	t.Helper()
	s.served = must.Get(h.env.World.Served(ctx, h.IP+":9002"))(t)
	s.agent = must.Get(h.Installed("agent"))(t)
	block, _ := pem.Decode(must.Get(h.ReadFile("/etc/web/omen/web.crt"))(t))
	s.web = must.Get(x509.ParseCertificate(block.Bytes))(t)
	s.generation = must.Get(h.Readlink(stateDir + "/keylime/current"))(t)
	return s
}

// forceRenewal makes a renewal due: agent.toml wants certificates of another length.
func (h *testHost) forceRenewal(t *testing.T) {
	t.Helper()
	next := map[string]string{"24h": "23h", "23h": "24h"}[h.ttl]
	h.config = strings.Replace(h.config, fmt.Sprintf("ttl = %q", h.ttl), fmt.Sprintf("ttl = %q", next), 1)
	h.ttl = next
	must.OK(t, h.WriteFile(testnet.AgentConfig, []byte(h.config), 0o644))
}

// startRenewal remembers what is there and starts omen-agent run, which renews at once.
func (h *testHost) startRenewal(ctx context.Context, t *testing.T) {
	t.Helper()
	h.before = h.readState(ctx, t)
	h.forceRenewal(t)
	h.daemon = must.Get(h.StartDaemon(ctx))(t)
}

// stopDaemon ends omen-agent run, which must not have ended.
func (h *testHost) stopDaemon(ctx context.Context, t *testing.T) {
	t.Helper()
	if code, err := h.daemon.Terminate(ctx); code != 0 || err != nil {
		t.Errorf("omen-agent run: exit code %d, %v", code, err)
	}
}

// waitForLog waits until the log of omen-agent run holds a text.
func (h *testHost) waitForLog(ctx context.Context, t *testing.T, timeout time.Duration, want string) {
	t.Helper()
	must.OK(t, h.AwaitSaid(ctx, timeout, want))
}

// checkUnchanged wants everything as it was before the fault.
func (h *testHost) checkUnchanged(ctx context.Context, t *testing.T) {
	t.Helper()
	current := h.readState(ctx, t)
	if !current.served.Equal(h.before.served) || !current.agent.Equal(h.before.agent) || !current.web.Equal(h.before.web) || current.generation != h.before.generation {
		t.Errorf("something has changed: %s is current, not %s", current.generation, h.before.generation)
	}
}

// checkRenewed wants new certificates in both sets, and served.
func (h *testHost) checkRenewed(ctx context.Context, t *testing.T) {
	t.Helper()
	current := h.readState(ctx, t)
	h.checkCertificatesReplaced(t, current)
	if !current.served.Equal(current.agent) {
		t.Errorf("%x is served, and %x installed", current.served.SerialNumber, current.agent.SerialNumber)
	}
	if failure := h.lastFailure(ctx, t); failure != nil {
		t.Errorf("status still says %+v", failure)
	}
	h.checkNoLeftovers(ctx, t)
}

// checkCertificatesReplaced wants new certificates in both sets.
func (h *testHost) checkCertificatesReplaced(t *testing.T, current hostState) {
	t.Helper()
	if current.agent.Equal(h.before.agent) || current.web.Equal(h.before.web) {
		t.Error("a certificate is the old one")
	}
}

// renewalFailure is what the last attempt failed with.
type renewalFailure struct{ Step, Error string }

// lastFailure is what status says of the last attempt.
func (h *testHost) lastFailure(ctx context.Context, t *testing.T) *renewalFailure {
	t.Helper()
	var status struct{ Failure *renewalFailure }
	must.OK(t, json.Unmarshal([]byte(must.Get(h.MustRunAgent(ctx, "--output", "json", "status"))(t).Stdout), &status))
	return status.Failure
}

// checkFailedAt wants one of these steps in the status, and the host as it was.
func (h *testHost) checkFailedAt(ctx context.Context, t *testing.T, steps ...string) {
	t.Helper()
	if failure := h.lastFailure(ctx, t); failure == nil || !slices.Contains(steps, failure.Step) {
		t.Errorf("status says %+v, none of the steps %v", failure, steps)
	}
	h.checkUnchanged(ctx, t)
}

// checkNoLeftovers looks for what an attempt may leave, in the TPM and on the disk.
func (h *testHost) checkNoLeftovers(ctx context.Context, t *testing.T) {
	t.Helper()
	if leaked, err := h.tpmProxy.leakedHandles(); err != nil || leaked > 0 {
		t.Errorf("%d objects or sessions are left in the TPM: %v", leaked, err)
	}
	for name := range strings.Lines(must.Get(h.Must(ctx, "find", stateDir, "/run/omen-agent", "/etc/keylime", "/etc/web"))(t).Stdout) {
		if strings.Contains(baseName(name), ".new") || strings.Contains(baseName(name), ".json-") || strings.HasPrefix(baseName(name), "refused-") {
			t.Errorf("left on the disk: %s", name)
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
