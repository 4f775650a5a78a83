// SPDX-License-Identifier: Apache-2.0

package tpm_test

import (
	"errors"
	"testing"

	"github.com/google/go-tpm/tpm2"

	"funlab.casa/omen/internal/testutil/bootlogs"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/testenv"
	"funlab.casa/omen/internal/tpm"
	"funlab.casa/omen/tpmsim"
)

// TestBootLoaderPCRsKeepSecretFromRescueShell checks the benefit and the cost of the PCRs that
// docs/boot-policy.md recommends against a rescue shell.
func TestBootLoaderPCRsKeepSecretFromRescueShell(t *testing.T) {
	testenv.Require(t, testenv.Swtpm())
	sim := tpmsim.Start(t)
	must.OK(t, sim.Replay(bootlogs.Read(t, "reboot")))
	standard := currentPolicy(t, sim, 7)
	strict := tpm.SealPolicy{Bank: tpm2.TPMAlgSHA256, PCRs: []int{4, 7, 8, 12}, States: [][][]byte{nil}}
	for _, pcr := range strict.PCRs {
		strict.States[0] = append(strict.States[0], must.Get(sim.PCR(pcr, strict.Bank))(t))
	}
	conn, _ := openTPM(t, sim)
	storage := openStorage(t, conn, nil)
	standardBlob := mustSeal(t, storage, standard)
	strictBlob := mustSeal(t, storage, strict)
	must.OK(t, conn.Close())

	for boot, want := range map[string]error{"reboot-again": nil, "rescue-shell": tpm.ErrPCRMismatch, "new-kernel": tpm.ErrPCRMismatch} {
		t.Run(boot, func(t *testing.T) {
			must.OK(t, sim.Replay(bootlogs.Read(t, boot)))
			conn, _ := openTPM(t, sim)
			storage := openStorage(t, conn, nil)
			mustUnseal(t, storage, standardBlob, standard)
			if _, err := storage.Unseal(t.Context(), strictBlob, strict); !errors.Is(err, want) {
				t.Errorf("got %v, want %v", err, want)
			}
		})
	}
}
