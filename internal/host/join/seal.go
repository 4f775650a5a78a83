// SPDX-License-Identifier: Apache-2.0

package join

import (
	"context"
	"slices"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/internal/host/agent"
)

// keysBank is the PCR bank that keys are sealed to, and that roles ask for, by default.
const keysBank = "sha256"

// seal is the [seal] table for a machine whose TPM does not have the bank, nil for others. It
// asks the TPM before OpenBao, and says once what is missing. What agent.toml of a
// host in the fleet says of its keys stays: a bank that has gone must not weaken them.
func (j *Join) seal(ctx context.Context, h *found) ([]table, error) {
	if h.stage != stranger || h.now.said["seal"] != nil {
		return nil, nil
	}
	if j.banks == nil {
		err := j.patiently(ctx, "cannot ask the TPM yet; trying again", func() (err error) {
			j.banks, err = agent.Banks(ctx, &h.now.tpm)
			return err
		})
		if err != nil {
			return nil, err
		}
		if !slices.Contains(j.banks, keysBank) {
			j.Log.Warn("the boot of this host is not measured, so its sealed keys can be unsealed in any state of the machine",
				"cause", "the TPM does not have the "+keysBank+" PCR bank", "remedy", attest.ActivateBank(keysBank))
		}
	}
	if slices.Contains(j.banks, keysBank) {
		return nil, nil
	}
	return []table{{name: "seal", keys: []key{{"policy", "none"}}}}, nil
}
