// SPDX-License-Identifier: Apache-2.0

package conflict_test

import (
	"slices"
	"testing"

	"funlab.casa/omen/internal/testutil/must"
)

// FindAgentJobs must report the operator's own units and cron jobs that renew with omen-agent. It
// must ignore disabled jobs and other omen-agent commands.
func TestFindAgentJobs(t *testing.T) {
	h := newFakeHost(t)
	findAgentJobs := func() []string {
		t.Helper()
		found, err := h.search().FindAgentJobs(t.Context())
		must.OK(t, err)
		return found
	}
	h.write("/etc/systemd/system/omen-agent.service", "[Service]\nExecStart=/usr/bin/omen-agent run\n", 0o644)
	h.symlink("/etc/systemd/system/omen-agent.service", "/etc/systemd/system/multi-user.target.wants/omen-agent.service")
	h.write("/etc/systemd/system/check.service", "[Service]\nExecStart=/usr/bin/omen-agent verify\n", 0o644)
	h.symlink("/etc/systemd/system/check.service", "/etc/systemd/system/multi-user.target.wants/check.service")
	h.write("/etc/systemd/system/renew.service", "[Service]\nType=oneshot\nExecStart=/usr/bin/omen-agent --log-format json renew\n", 0o644)
	h.write("/etc/systemd/system/nightly.timer", "[Timer]\nOnCalendar=daily\nUnit=renew.service\n", 0o644)
	h.write("/etc/crontab", "# 0 1 * * * root omen-agent renew\n0 1 * * * root omen-agent status\n", 0o644)
	h.write("/etc/cron.daily/omen", "#!/bin/sh\n# omen-agent renew is elsewhere\nomen-agent status\n", 0o755)
	if found := findAgentJobs(); len(found) != 0 {
		t.Errorf("got %v, want no active jobs", found)
	}
	h.symlink("/etc/systemd/system/nightly.timer", timersWantsDir+"nightly.timer")
	h.write("/etc/systemd/system/own.service", "[Service]\nExecStart=/opt/omen-agent run\n", 0o644)
	h.symlink("/etc/systemd/system/own.service", "/etc/systemd/system/multi-user.target.wants/own.service")
	h.write("/etc/crontab", "17 1 * * * root /usr/bin/omen-agent renew --certificate web\n", 0o644)
	h.write("/etc/cron.daily/omen", "#!/bin/sh\nomen-agent renew\n", 0o755)
	if found := findAgentJobs(); !slices.Equal(found, []string{"nightly.timer", "own.service", "/etc/crontab:1", "/etc/cron.daily/omen"}) {
		t.Errorf("found %v", found)
	}
}
