// SPDX-License-Identifier: Apache-2.0

package join

import (
	"context"
	"slices"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/internal/host/agent"
)

// defaultPCRBank is the PCR bank that keys are sealed to, and that roles ask for, by default.
const defaultPCRBank = "sha256"

// sealEdits is the [seal] table for a machine whose TPM does not have the bank, nil for others. It
// asks the TPM before OpenBao, and says once what is missing. What agent.toml of a
// host in the fleet says of its keys stays: a bank that has gone must not weaken them.
func (j *Join) sealEdits(ctx context.Context, h *hostState) ([]tableEdit, error) {
	if h.stage != stageNotJoined || h.config.tables["seal"] != nil {
		return nil, nil
	}
	if j.banks == nil {
		err := j.retry(ctx, "cannot ask the TPM yet; trying again", func() (err error) {
			j.banks, err = agent.Banks(ctx, &h.config.tpm)
			return err
		})
		if err != nil {
			return nil, err
		}
		if !slices.Contains(j.banks, defaultPCRBank) {
			j.Log.Warn("the boot of this host is not measured, so its sealed keys can be unsealed in any state of the machine",
				"cause", "the TPM does not have the "+defaultPCRBank+" PCR bank", "remedy", attest.ActivateBank(defaultPCRBank))
		}
	}
	if slices.Contains(j.banks, defaultPCRBank) {
		return nil, nil
	}
	return []tableEdit{{name: "seal", keys: []keyEdit{{"policy", "none"}}}}, nil
}
