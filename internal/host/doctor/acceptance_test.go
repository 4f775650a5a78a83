// SPDX-License-Identifier: Apache-2.0

package doctor

import (
	"encoding/pem"
	"fmt"
	"os"
	"strings"
	"testing"
	"time"

	"funlab.casa/omen/attest/host"
	"funlab.casa/omen/internal/shared/ekexpiry"
	"funlab.casa/omen/internal/testutil/must"
)

func TestRealTPMIsPredictedToBeAccepted(t *testing.T) {
	block, _ := pem.Decode(must.Get(os.ReadFile("../../../attest/vendors/testdata/nuvoton-rsa.pem"))(t))
	if got := predictAcceptance(&host.Identity{EKCertificate: block.Bytes}, time.Date(2026, 1, 1, 0, 0, 0, 0, time.UTC)); got[0].Status != OK {
		t.Errorf("%+v", got)
	}
}

func TestExpiryIsPredictedByClass(t *testing.T) {
	for name, want := range map[string]Result{"nuvoton-rsa": {Status: OK}, "intel-rsa": {Status: Warning, Hint: ekexpiry.Hint}} {
		block, _ := pem.Decode(must.Get(os.ReadFile("../../../attest/vendors/testdata/" + name + ".pem"))(t))
		got := predictAcceptance(&host.Identity{EKCertificate: block.Bytes}, time.Date(2070, 1, 1, 0, 0, 0, 0, time.UTC))[0]
		if got.Status != want.Status || got.Hint != want.Hint {
			t.Errorf("%s: %+v", name, got)
		}
	}
}

func testMachineThatHasNotJoined(t *testing.T) {
	h := newHostWithTPM(t)
	d := h.newDoctor()
	h.writeFile("agent.toml", "[tpm]\ndevice = "+h.tpm["device"], 0o644)
	d.Only = []string{"configuration", AcceptanceCheck}
	text := fmt.Sprint(must.Get(d.Examine(t.Context()))(t))
	if strings.Count(text, " problem ") != 1 || !strings.Contains(text, "has not joined") || !strings.Contains(text, "will not accept this TPM") {
		t.Error(text)
	}
	d.Only = []string{AcceptanceCheck}
	text = fmt.Sprint(must.Get(d.Examine(t.Context()))(t))
	if strings.Contains(text, " problem ") || !strings.Contains(text, "will not accept this TPM") {
		t.Error(text)
	}
}
