// SPDX-License-Identifier: Apache-2.0

package main

import (
	"encoding/binary"
	"regexp"
	"strings"
	"testing"

	"github.com/google/go-tpm/tpm2"

	"funlab.casa/omen/internal/operator/autounseal"
	"funlab.casa/omen/tpmsim"
)

func TestAutoUnsealWarnsOfVirtualTPMBeforeAsking(t *testing.T) {
	m := newSealedMachine(t)
	withoutProperties := m.tpm.Interpose(t, func(command []byte) []byte {
		if tpm2.TPMCC(binary.BigEndian.Uint32(command[6:])) == tpm2.TPMCCReadClock {
			return tpmsim.Refusal(uint32(tpm2.TPMRCCommandCode))
		}
		return nil
	})
	for device, warning := range map[string]string{
		m.tpm.Device():    "this TPM is virtual",
		withoutProperties: "cannot tell whether this TPM is virtual",
	} {
		_, output := m.run(t.Context(), autoUnsealCommand{TPM: device}, terminal(t, "n\n"), "text")
		if !regexp.MustCompile(`(?s)WARNING: ` + warning + `.*A backup.*Continue\? \[y/N\] `).MatchString(output) {
			t.Errorf("want %q before the question:\n%s", warning, output)
		}
	}
	m.want(m.piped(), strings.Join(paperShares, "\n"), 0, "WARNING: this TPM is virtual")

	var output strings.Builder
	warnOfUnsealing(&output, &autounseal.Setup{TPM: autounseal.PhysicalTPM})
	if strings.Contains(output.String(), "virtual") {
		t.Errorf("warning for a physical TPM:\n%s", output.String())
	}
}
