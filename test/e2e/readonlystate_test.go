// SPDX-License-Identifier: Apache-2.0

package e2e_test

import (
	"strings"
	"testing"

	"funlab.casa/omen/internal/testutil/testnet"
)

func TestStatusShowsFailureWithReadOnlyState(t *testing.T) {
	t.Parallel()
	ctx, env := sharedEnv(t)
	h := setUpWebServerHost(t, env.addHost(ctx, t, "read-only", testnet.Tenant), "file", "")
	renew(ctx, t, h.Host, 0)
	h.shell(t, `mount --bind "$1" "$1" && mount -o remount,bind,ro "$1"`, stateDir)
	renew(ctx, t, h.Host, 7)
	if status := h.status(t); status.Level != "warning" || !strings.Contains(status.Alarms[0].Reason, "read-only file system") {
		t.Errorf("status is %+v", status)
	}
	h.shell(t, `umount "$1"`, stateDir)
	renew(ctx, t, h.Host, 0)
	h.checkAlarmLevel(t, "none")
}
