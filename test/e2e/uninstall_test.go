// SPDX-License-Identifier: Apache-2.0

package e2e_test

import (
	"context"
	"encoding/json"
	"maps"
	"strings"
	"testing"
	"time"

	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/testnet"
	"funlab.casa/omen/internal/testutil/wait"
)

// snapshotKeylimeDir returns a snapshot of /etc/keylime.
func snapshotKeylimeDir(t *testing.T, h *testnet.Host) fileSnapshot {
	t.Helper()
	all := fileSnapshot{}
	all.addTree(t, h, "/etc/keylime")
	return all
}

// convertToManualSetup makes the installed certificates look as if an operator had set them up
// manually. It replaces the symlinks with copies, renames the drop-in, and deletes the generations.
func (h *testHost) convertToManualSetup(ctx context.Context, t *testing.T) {
	t.Helper()
	must.Get(h.MustRun(ctx, "sh", "-ec", `cd /etc/keylime
cp -aL certs hand && rm certs && mv hand certs
rm -f .*.conf.omen
mv agent.conf.d/50-omen.conf agent.conf.d/10-hand.conf
rm -r /etc/ssl/omen /var/lib/omen-agent/keylime /run/omen-agent/keylime`))(t)
}

// TestRollbackUninstallAndForget checks three omen-agent commands. "rollback" must restore the
// previous generation, "uninstall" must restore the original files, and "forget" must remove
// omen-agent's key from the TPM.
func TestRollbackUninstallAndForget(t *testing.T) {
	t.Parallel()
	ctx, env := sharedEnv(t)
	h := env.addHost(ctx, t, "leave", testnet.Agent)
	renew(ctx, t, h.Host, 0)
	h.convertToManualSetup(ctx, t)
	originalFiles := snapshotKeylimeDir(t, h.Host)
	originalCert := h.servedCertificate(ctx, t)

	renew(ctx, t, h.Host, 0)
	firstCert := h.servedCertificate(ctx, t)
	renew(ctx, t, h.Host, 0)

	var rollback struct{ Generation, From int }
	r := runAgent(ctx, t, h.Host, "--output", "json", "rollback")
	if r.Code != 0 {
		t.Fatal(r.ExitCodeError(h.Host, 0))
	}
	must.OK(t, json.Unmarshal([]byte(r.Stdout), &rollback))
	if rollback.Generation != 1 || rollback.From != 2 {
		t.Errorf("rolled back to generation %d from %d, want 1 from 2", rollback.Generation, rollback.From)
	}
	h.checkServes(ctx, t, firstCert)

	if r := runAgent(ctx, t, h.Host, "forget"); r.Code == 0 || !strings.Contains(r.Stderr, "is still installed") {
		t.Errorf("forget did not refuse while certificates are installed: exit code %d\n%s", r.Code, r.Stderr)
	}
	if r := runAgent(ctx, t, h.Host, "uninstall"); r.Code != 0 {
		t.Fatal(r.ExitCodeError(h.Host, 0))
	}
	if leftover := snapshotKeylimeDir(t, h.Host); !maps.Equal(originalFiles, leftover) {
		checkUnchanged(t, originalFiles, leftover)
	}
	wait.ForSuccess(t, 2*time.Minute, func(ctx context.Context) error {
		_, err := env.Network.ServedCertificate(ctx, h.address)
		return err
	})
	h.checkServes(ctx, t, originalCert)

	if r := runAgent(ctx, t, h.Host, "forget"); r.Code != 0 || !strings.Contains(r.Stdout, "removed from the TPM") {
		t.Error(r.ExitCodeError(h.Host, 0))
	}
	if h.Exists("/var/lib/omen-agent/state") {
		t.Error("the state directory still exists")
	}
	if leftover, err := h.TPM.Leaks(); err != nil || len(leftover) > 0 {
		t.Errorf("leaked TPM handles: %v, %v", leftover, err)
	}
	renew(ctx, t, h.Host, 0) // renewal still works after "omen-agent forget"
	h.checkServesInstalled(ctx, t)
}
