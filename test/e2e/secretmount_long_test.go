// SPDX-License-Identifier: Apache-2.0

//go:build long

package e2e_test

import (
	"context"
	"encoding/json"
	"strings"
	"testing"

	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/testnet"
	"funlab.casa/omen/internal/testutil/wait"
)

// moveMount moves a secrets engine to another path, and waits until OpenBao has finished the move.
func (h *secretHost) moveMount(t *testing.T, from, to string) {
	t.Helper()
	admin := must.Get(h.env.Network.Bao.AdminClient(h.ctx))(t)
	must.OK(t, admin.Sys().RemountWithContext(h.ctx, from, to))
}

// rebuildMount replaces kv/ with an empty mount of the given KV version.
func (h *secretHost) rebuildMount(t *testing.T, version string) {
	t.Helper()
	h.env.baoDelete(h.ctx, t, "sys/mounts/kv")
	h.env.baoWrite(h.ctx, t, "sys/mounts/kv", map[string]any{"type": "kv", "options": map[string]any{"version": version}})
	// A new KV mount rejects requests until it has finished initializing.
	must.OK(t, wait.Poll(h.ctx, func(ctx context.Context) error {
		_, err := h.env.Network.Bao.Write(ctx, "kv/config", map[string]any{"max_versions": 5})
		return err
	}))
}

// checkWarningReported checks that the host reported a secret alarm with the level warning, which
// is high enough to appear in "omen hosts --problems".
func (h *secretHost) checkWarningReported(t *testing.T) {
	t.Helper()
	record := string(must.Get(json.Marshal(h.env.baoRead(h.ctx, t, "auth/tpm/host/"+h.Name)))(t))
	if !strings.Contains(record, `"kind":"secret","level":"warning"`) {
		t.Errorf("OpenBao has %s", record)
	}
}

func TestSecretsSurviveMissingKVMount(t *testing.T) {
	h := newSecretHost(t, "mounts", true)
	const restic = "hosts/mounts/restic"
	const allFiles = "restic/password=1 wifi/psk=shared"
	h.checkCommand(t, 0, "renew")
	h.checkFiles(t, allFiles)

	t.Log("kv/ is moved away")
	h.moveMount(t, "kv", "kv-old")
	h.checkCommand(t, 3, "secrets", "no handler for route", "mount the KV version 2 engine")
	h.checkFiles(t, allFiles)
	h.checkCommand(t, 0, "status", "WARNING", "secret restic: FAILED")
	h.checkWarningReported(t)
	if problems := h.listProblems(t); !strings.Contains(problems, "alarm secret") {
		t.Errorf("omen hosts --problems prints:\n%s", problems)
	}

	t.Log("neither a renewal nor a reboot loses the secrets or the alarm")
	h.checkCommand(t, 0, "renew", "restic FAILED")
	h.checkWarningReported(t)
	h.reboot(t)
	h.checkCommand(t, 0, "unseal")
	h.checkFiles(t, allFiles)

	t.Log("kv/ is moved back")
	h.moveMount(t, "kv-old", "kv")
	h.checkCommand(t, 0, "secrets")
	h.checkReportedStates(t, "present", "present", false)

	t.Log("kv/ is rebuilt")
	h.rebuildMount(t, "1")
	h.checkCommand(t, 6, "secrets", "not KV version 2")
	h.checkFiles(t, allFiles)
	h.rebuildMount(t, "2")
	h.putSecret(t, "shared/restic", "password", "shared")
	h.checkCommand(t, 6, "secrets", "kv/"+restic+" does not exist", "write any value there and then delete it")
	h.checkFiles(t, allFiles)
	h.checkWarningReported(t)

	t.Log("one secret is written again, and the other is removed as the hint suggests")
	h.putSecret(t, restic, "password", "2")
	h.putSecret(t, "shared/wifi", "psk", "any")
	h.env.baoDelete(h.ctx, t, "kv/data/shared/wifi")
	h.checkCommand(t, 0, "secrets")
	h.checkFiles(t, "restic/password=2")
	h.checkReportedStates(t, "present", "absent", true)

	t.Log("deleting the metadata is a deletion too")
	h.env.baoDelete(h.ctx, t, "kv/metadata/"+restic)
	h.checkCommand(t, 0, "secrets")
	h.checkFiles(t, "restic/password=shared")
	h.env.baoDelete(h.ctx, t, "kv/metadata/shared/restic")
	h.checkCommand(t, 0, "secrets", "restic no value in OpenBao")
	h.checkFiles(t, "")
}

// listProblems returns the output of "omen hosts --problems", and checks that the command exits
// with a nonzero code.
func (h *secretHost) listProblems(t *testing.T) string {
	t.Helper()
	admin := must.Get(h.env.Network.Bao.AdminClient(h.ctx))(t)
	cmd := h.env.Spire.Command(h.ctx, must.Get(h.env.Network.Tools.Program("omen"))(t), "hosts", "--problems")
	cmd.Env = append(cmd.Env, "BAO_ADDR="+testnet.BaoAddress, "BAO_CACERT="+testnet.BaoCAFile, "BAO_TOKEN="+admin.Token())
	output, err := cmd.CombinedOutput()
	if err == nil {
		t.Errorf("omen hosts --problems succeeds:\n%s", output)
	}
	return string(output)
}
