// SPDX-License-Identifier: Apache-2.0

//go:build long

package systemd

import (
	"strings"
	"testing"

	"funlab.casa/omen/internal/system/service"
	"funlab.casa/omen/internal/testutil/must"
)

// TestStartCommandRunsInOwnScope checks that a service with a start command gets its own scope
// unit, which disappears when the service stops.
func TestStartCommandRunsInOwnScope(t *testing.T) {
	f := newFixture(t)
	s, err := service.Find(t.Context(), service.Spec{Root: "/", Start: []string{"/usr/bin/sleep", "1000"}, User: "nobody", PIDFile: "/run/omen-started.pid"})
	must.OK(f.t, err)
	defer s.Close()
	must.OK(f.t, s.Restart(t.Context()))
	if group := f.run("sh", "-c", "cat /proc/$(cat /run/omen-started.pid)/cgroup"); !strings.Contains(group, "/omen-agent-start-") {
		t.Errorf("the process runs in cgroup %s", group)
	}
	must.OK(f.t, s.Stop(t.Context()))
	f.waitFor("no scope is left", func() bool {
		return f.run("systemctl", "list-units", "--all", "--plain", "--no-legend", "omen-agent-start-*") == ""
	})
}
