// SPDX-License-Identifier: Apache-2.0

package e2e_test

import (
	"bytes"
	"encoding/json"
	"fmt"
	"sync/atomic"
	"testing"

	"github.com/google/go-tpm/tpm2"

	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/testnet"
	"funlab.casa/omen/internal/tpm"
)

// storeOnlyEKCertificate removes the host's persistent RSA EK, and returns a counter of its creations.
func (h *joiningHost) storeOnlyEKCertificate(t *testing.T) *atomic.Int32 {
	t.Helper()
	must.OK(t, h.TPM.Evict(0x81010001))
	created := new(atomic.Int32)
	template := tpm2.Marshal(tpm2.RSAEKTemplate)
	device := h.TPM.Interpose(t, func(command []byte) []byte {
		if tpm.CommandName(command) == "CreatePrimary" && bytes.Contains(command, template) {
			created.Add(1)
		}
		return nil
	})
	must.OK(t, h.WriteFile(testnet.AgentConfig, fmt.Appendf(nil, "[tpm]\ndevice = %q\n", device), 0o644))
	return created
}

// The commands are those that "omen apply HOST" runs over SSH.
func TestOnlyFirstLoginCreatesEK(t *testing.T) {
	t.Parallel()
	ctx, env := sharedEnv(t)
	h := env.addJoiningHost(ctx, t, "slow")
	created := h.storeOnlyEKCertificate(t)
	env.allowTenant(ctx, t, h.Name)
	env.baoWrite(ctx, t, "auth/tpm/host/"+h.Name, map[string]any{"tpm_ids": string(h.id), "roles": testnet.JoinRole})
	for _, run := range []struct {
		output string
		keys   int32
	}{{"slow.test installed, expires", 1}, {"has already joined", 0}} {
		checkExit(t, h.Host, runAgent(ctx, t, h.Host, "identity"), 0, string(h.id))
		checkExit(t, h.Host, runAgent(ctx, t, h.Host, "identity", "--login-key"), 0, string(h.id))
		checkExit(t, h.Host, h.join(ctx, t, "tenant"), 0, run.output)
		renew(ctx, t, h.Host, 0)
		if got := created.Swap(0); got != run.keys {
			t.Errorf("%s: the TPM created its EK %d times, want %d", run.output, got, run.keys)
		}
	}
}

func TestJoinRefusesEKCertificateOfAnotherTPM(t *testing.T) {
	t.Parallel()
	ctx, env := sharedEnv(t)
	h := env.addJoiningHost(ctx, t, "wrongek")
	h.storeOnlyEKCertificate(t)
	other := env.addJoiningHost(ctx, t, "otherek")
	var identity struct {
		Certificate []byte `json:"ek_certificate"`
	}
	must.OK(t, json.Unmarshal([]byte(runAgent(ctx, t, other.Host, "--output", "json", "identity").Stdout), &identity))
	must.OK(t, h.TPM.DefineNV(0x1c00002, tpm2.TPMANV{OwnerRead: true, AuthRead: true}, identity.Certificate))
	env.allowTenant(ctx, t, h.Name)
	env.baoWrite(ctx, t, "auth/tpm/host/"+h.Name, map[string]any{"tpm_ids": string(other.id), "roles": testnet.JoinRole})
	before := snapshotInstallDirs(t, h.Host)

	const mismatch = "the endorsement key in the TPM does not match its certificate"
	checkExit(t, h.Host, h.join(ctx, t, "tenant"), 5, mismatch, "the EK certificate is for another TPM")
	checkUnchanged(t, before, snapshotInstallDirs(t, h.Host))
	checkExit(t, h.Host, runAgent(ctx, t, h.Host, "doctor", "--check", "tpm-ek-certificate"), 5, mismatch)
}
