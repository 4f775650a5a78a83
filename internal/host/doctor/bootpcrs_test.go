// SPDX-License-Identifier: Apache-2.0

package doctor

import (
	"crypto/sha256"
	"strings"
	"testing"

	"github.com/google/go-tpm/tpm2"

	"funlab.casa/omen/internal/testutil/must"
)

// Many TPMs ship with only the SHA-1 bank active, and such a host can still log in. "omen-agent
// doctor" must warn once about the missing bank and explain how to enable it, even if the auth role
// does not require that bank.
func TestSHA1OnlyTPMLogsInWithWarning(t *testing.T) {
	h := newEnrolledHost(t)
	must.OK(t, h.sim.Allocate(tpm2.TPMAlgSHA1))
	h.wantOK("login")
	results, err := h.newDoctor().Examine(t.Context())
	must.OK(t, err)
	for _, r := range results {
		if r.Status == Problem && r.Area != AreaInstall || r.Status == Warning && strings.HasPrefix(r.Check, "tpm-") != (r.Check == "tpm-pcr-banks") {
			t.Errorf("%+v", r)
		}
		if r.Check == "tpm-pcr-banks" && !strings.Contains(r.Hint, "the sha256 bank must be active") {
			t.Errorf("%+v", r)
		}
	}
	h.server.write(t, "auth/tpm/role/keylime", map[string]any{"secure_boot": "enforce"})
	defer h.server.write(t, "auth/tpm/role/keylime", map[string]any{"secure_boot": "off"})
	h.wantResult("login", Problem, "pcr-selection (HTTP 403): the TPM does not have this PCR bank: sha256")
}

func TestEventLogCheckAcceptsOneOSSeparator(t *testing.T) {
	h := newHostWithTPM(t)
	extendSeparator := func() {
		digest := sha256.Sum256([]byte("os-separator"))
		for pcr := range 8 {
			must.OK(t, h.sim.Extend(pcr, tpm2.TPMAlgSHA256, digest[:]))
		}
	}
	extendSeparator()
	h.wantOK("tpm-event-log")
	extendSeparator()
	h.wantResult("tpm-event-log", Problem, "PCR 0")
	must.OK(t, h.sim.Reboot()) // simulates firmware that does not measure into this bank
	extendSeparator()
	h.wantResult("tpm-measurements", Warning, "all zero")
}
