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

func TestAutoUnsealWarnsAboutVirtualTPM(t *testing.T) {
	f := newUnsealFixture(t)
	tpmWithoutProperties := f.tpm.Interpose(t, func(command []byte) []byte {
		if tpm2.TPMCC(binary.BigEndian.Uint32(command[6:])) == tpm2.TPMCCReadClock {
			return tpmsim.Refusal(uint32(tpm2.TPMRCCommandCode))
		}
		return nil
	})
	for device, warning := range map[string]string{
		f.tpm.Device():       "this TPM is virtual",
		tpmWithoutProperties: "cannot tell whether this TPM is virtual",
	} {
		_, output := f.run(t.Context(), autoUnsealCommand{TPM: device}, openTestTerminal(t, "n\n"), "text")
		if !regexp.MustCompile(`(?s)WARNING: ` + warning + `.*A backup.*Continue\? \[y/N\] `).MatchString(output) {
			t.Errorf("want %q before the question:\n%s", warning, output)
		}
	}
	f.runAndExpect(f.nonInteractiveCommand(), strings.Join(testShares, "\n"), 0, "WARNING: this TPM is virtual")

	var output strings.Builder
	printAutoUnsealWarning(&output, &autounseal.Setup{TPM: autounseal.PhysicalTPM})
	if strings.Contains(output.String(), "virtual") {
		t.Errorf("warning for a physical TPM:\n%s", output.String())
	}
}
