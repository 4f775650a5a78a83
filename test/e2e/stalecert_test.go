// SPDX-License-Identifier: Apache-2.0

package e2e_test

import (
	"strings"
	"testing"

	"funlab.casa/omen/internal/testutil/testnet"
)

// TestRenewalFailsIfPreviousCertificateIsServed covers a reload command that exits successfully but
// no longer reloads the server.
func TestRenewalFailsIfPreviousCertificateIsServed(t *testing.T) {
	t.Parallel()
	ctx, env := sharedEnv(t)
	h := setUpWebServerHost(t, env.addHost(ctx, t, "outdated", testnet.Tenant), "file", "")
	h.checkAlarmLevel(t, "warning") // no certificate is installed yet
	renew(ctx, t, h.Host, 0)
	h.checkAlarmLevel(t, "none")
	previous := h.servedCertificate(ctx, t)

	h.renewWithoutReload(t)
	h.checkAlarmLevel(t, "warning")
	h.shell(t, `sed -i "s|>$2;|>/dev/null;|" "$1"`, testnet.AgentConfig, reloadRequestFile)
	result := renew(ctx, t, h.Host, 8)
	if !strings.Contains(result.Stderr, "still presents a previous certificate") {
		t.Errorf("renew does not report the cause:\n%s", result.Stderr)
	}
	if h.installedLeaf(t).Equal(previous) {
		t.Error("the new certificate is not installed")
	}
	h.checkAlarmLevel(t, "warning")

	h.startServer(t)
	h.checkAlarmLevel(t, "none")
}

// renewWithoutReload renews with the probe pointed at a closed port, so that omen-agent does not
// reload the server.
func (h *snapshotHost) renewWithoutReload(t *testing.T) {
	t.Helper()
	h.shell(t, `sed 's/:8443/:8444/' "$1" >/run/closed-port.toml; omen-agent --config /run/closed-port.toml renew`, testnet.AgentConfig)
}

func (h *snapshotHost) checkAlarmLevel(t *testing.T, want string) {
	t.Helper()
	if status := h.status(t); status.Level != want {
		t.Errorf("status is %+v, want level %s", status, want)
	}
}
