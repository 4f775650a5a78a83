// SPDX-License-Identifier: Apache-2.0

package compat_test

import (
	"context"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/testnet"
)

const eventLogPath = "/etc/omen-agent/event-log"

// serviceDirs is where the services of the Keylime host have their files.
var serviceDirs = []string{"/etc/keylime", "/etc/omen-web", "/etc/omen-chip"}

// testUpgradeChangesNothing boots the Keylime host with a later omen-agent, which is left to itself while
// OpenBao is away: whatever is due by the clock fails, and nothing else is.
func testUpgradeChangesNothing(ctx context.Context, t *testing.T, m *testHost) {
	m.loadStoredHost(ctx, t, "spire", eventLogPath)
	m.runAgentJSON(ctx, t, "unseal")
	m.startServices(ctx, t)
	installed := append(slices.Clone(serviceDirs), "/var/lib/omen-agent/keylime", "/var/lib/omen-agent/web", "/var/lib/omen-agent/chip")
	files, pids := m.listFiles(ctx, t, installed...), m.servicePIDs(ctx, t)

	daemon := must.Get(m.StartDaemon(ctx))(t)
	must.OK(t, m.AwaitSaid(ctx, 30*time.Second, `msg="certificates valid until `)) // it has looked at everything
	must.Get(daemon.Terminate(ctx))(t)
	if err := m.Said("renewing early"); err == nil {
		t.Errorf("it renews because it is another version:\n%s", must.Get(m.ReadFile(testnet.RunLog))(t))
	}
	if diff := cmp.Diff(files, m.listFiles(ctx, t, installed...)); diff != "" {
		t.Errorf("changed on disk (- before, + after):\n%s", diff)
	}
	if after := m.servicePIDs(ctx, t); after != pids {
		t.Errorf("services were %q, are %q", pids, after)
	}
}

// testKeylimeHost is a host in peace: everything that people do with it goes on working.
func testKeylimeHost(ctx context.Context, t *testing.T, m *testHost, want expectedState) {
	m.loadStoredHost(ctx, t, "spire", eventLogPath)
	if diff := findRegression(want.Status, any(m.runAgentJSON(ctx, t, "status"))); diff != "" {
		t.Errorf("status: %s", diff)
	}
	if announced := must.Get(m.MustRunAgent(ctx, "announce", "--list"))(t).Stdout; !strings.Contains(announced, "2046-") {
		t.Errorf("announced states are %q", announced)
	}
	m.runAgentJSON(ctx, t, "unseal")
	m.startServices(ctx, t)
	for _, command := range []string{
		"verify", "rollback", "rollback --certificate web", "rollback --certificate chip", "verify",
		"renew --certificate verifier", "renew", "verify",
	} {
		m.runAgentJSON(ctx, t, strings.Fields(command)...)
	}
	m.uninstall(ctx, t, want)
}

// testInterruptedInstallation is the same host after the power went in the middle of an installation.
func testInterruptedInstallation(ctx context.Context, t *testing.T, m *testHost, want expectedState) {
	m.loadStoredHost(ctx, t, "spire-cut", eventLogPath+"-planned")
	must.Get(m.Must(ctx, "cp", eventLogPath+"-planned", eventLogPath))(t)
	if status := m.runAgentJSON(ctx, t, "status"); status["unproven"] != true {
		t.Errorf("status does not say that an installation ended in the middle: %v", status)
	}
	m.runAgentJSON(ctx, t, "unseal")
	m.startServices(ctx, t)
	if generation := m.runAgentJSON(ctx, t, "rollback")["generation"]; generation != 5.0 {
		t.Errorf("back to generation %v, not to the one that was proven", generation)
	}
	m.runAgentJSON(ctx, t, "renew")
	if status := m.runAgentJSON(ctx, t, "status"); status["unproven"] != nil {
		t.Errorf("not settled by a renewal: %v", status)
	}
	m.uninstall(ctx, t, want)
}

// uninstall uninstalls, after which the host is as people had set it up by hand.
func (m *testHost) uninstall(ctx context.Context, t *testing.T, want expectedState) {
	t.Helper()
	m.runAgentJSON(ctx, t, "uninstall")
	before := slices.Clone(want.OriginalFiles)
	for i := range before {
		before[i] += "\n"
	}
	if diff := cmp.Diff(before, m.listFiles(ctx, t, serviceDirs...)); diff != "" {
		t.Errorf("uninstall leaves (- by hand, + now):\n%s", diff)
	}
	m.runAgentJSON(ctx, t, "forget")
}
