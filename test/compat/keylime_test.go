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

// serviceDirs lists the directories from which the services on the Keylime host read their files.
var serviceDirs = []string{"/etc/keylime", "/etc/omen-web", "/etc/omen-chip"}

// testUpgradeChangesNothing runs the current daemon on the stored Keylime host while OpenBao is
// unreachable, so any scheduled renewal fails. The change of version must not trigger a renewal,
// change a file or restart a service.
func testUpgradeChangesNothing(ctx context.Context, t *testing.T, m *testHost) {
	m.loadStoredHost(ctx, t, "spire", eventLogPath)
	m.runAgentJSON(ctx, t, "unseal")
	m.startServices(ctx, t)
	installed := append(slices.Clone(serviceDirs), "/var/lib/omen-agent/keylime", "/var/lib/omen-agent/web", "/var/lib/omen-agent/chip")
	files := m.listFiles(ctx, t, installed...)
	pids := m.servicePIDs(ctx, t)

	daemon := must.Get(m.StartDaemon(ctx))(t)
	must.OK(t, m.AwaitSaid(ctx, 30*time.Second, `msg="certificates valid until `)) // logged after the first reconcile pass
	must.Get(daemon.Terminate(ctx))(t)
	if err := m.Said("renewing early"); err == nil {
		t.Errorf("the upgrade triggered a renewal:\n%s", must.Get(m.ReadFile(testnet.RunLog))(t))
	}
	if diff := cmp.Diff(files, m.listFiles(ctx, t, installed...)); diff != "" {
		t.Errorf("changed on disk (- before, + after):\n%s", diff)
	}
	if after := m.servicePIDs(ctx, t); after != pids {
		t.Errorf("the service PIDs changed from %q to %q", pids, after)
	}
}

// testKeylimeHost checks that the operator's commands still work on the stored Keylime host.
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

// testInterruptedInstallation checks that the Keylime host recovers from a power failure during an
// installation by the released omen-agent.
func testInterruptedInstallation(ctx context.Context, t *testing.T, m *testHost, want expectedState) {
	m.loadStoredHost(ctx, t, "spire-cut", eventLogPath+"-planned")
	must.Get(m.Must(ctx, "cp", eventLogPath+"-planned", eventLogPath))(t)
	if status := m.runAgentJSON(ctx, t, "status"); status["unproven"] != true {
		t.Errorf("status does not report the interrupted installation: %v", status)
	}
	m.runAgentJSON(ctx, t, "unseal")
	m.startServices(ctx, t)
	if generation := m.runAgentJSON(ctx, t, "rollback")["generation"]; generation != 5.0 {
		t.Errorf("rolled back to generation %v, want the last verified generation", generation)
	}
	m.runAgentJSON(ctx, t, "renew")
	if status := m.runAgentJSON(ctx, t, "status"); status["unproven"] != nil {
		t.Errorf("still unverified after a renewal: %v", status)
	}
	m.uninstall(ctx, t, want)
}

// uninstall runs omen-agent uninstall, and checks that it restores the host's original files.
func (m *testHost) uninstall(ctx context.Context, t *testing.T, want expectedState) {
	t.Helper()
	m.runAgentJSON(ctx, t, "uninstall")
	before := slices.Clone(want.OriginalFiles)
	for i := range before {
		before[i] += "\n"
	}
	if diff := cmp.Diff(before, m.listFiles(ctx, t, serviceDirs...)); diff != "" {
		t.Errorf("uninstall did not restore the original files (- want, + got):\n%s", diff)
	}
	m.runAgentJSON(ctx, t, "forget")
}
