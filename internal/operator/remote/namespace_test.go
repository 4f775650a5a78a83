// SPDX-License-Identifier: Apache-2.0

package remote

import (
	"testing"

	"funlab.casa/omen/internal/testutil/must"
)

func TestJoinOmitsForceForOldAgent(t *testing.T) {
	server := startSSHServer(t)
	server.addToKnownHosts(t)
	server.installScript(t, "omen-agent", `case "$*" in *--force*) echo 'omen-agent: error: usage: unknown flag --force' >&2; exit 2; esac; echo {}`)
	_, _, err := new(Client).Join(t.Context(), server.host, []string{"omen-agent", "join", ForceFlag})
	must.OK(t, err)
}
