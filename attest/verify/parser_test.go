// SPDX-License-Identifier: Apache-2.0

package verify

import (
	"bytes"
	"testing"

	"github.com/google/go-tpm/tpm2"

	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/provertest"
)

// FuzzQuote compares parseQuote with go-tpm. For every input that parseQuote accepts, go-tpm must
// parse the same fields and marshal them back to the same bytes.
func FuzzQuote(f *testing.F) {
	for _, v := range provertest.Vectors(f, "../testdata/vectors") {
		f.Add(v.Login.Quote)
	}
	f.Fuzz(func(t *testing.T, raw []byte) {
		q, signer, ok := parseQuote(raw)
		if !ok {
			return
		}
		reference, err := tpm2.Unmarshal[tpm2.TPMSAttest](raw)
		if err != nil {
			t.Fatalf("go-tpm refuses %x: %v", raw, err)
		}
		info, err := reference.Attested.Quote()
		must.OK(t, err)
		same := bytes.Equal(reference.QualifiedSigner.Buffer, signer) &&
			bytes.Equal(reference.ExtraData.Buffer, q.ExtraData) &&
			reference.ClockInfo.Clock == q.Clock && reference.ClockInfo.ResetCount == q.ResetCount &&
			reference.ClockInfo.RestartCount == q.RestartCount && reference.ClockInfo.Safe == q.Safe &&
			reference.FirmwareVersion == q.Firmware && bytes.Equal(info.PCRDigest.Buffer, q.PCRDigest[:]) &&
			len(info.PCRSelect.PCRSelections) == len(q.selections)
		if !same || !bytes.Equal(tpm2.Marshal(reference), raw) {
			t.Fatalf("%x: %+v, go-tpm says %+v", raw, q, reference)
		}
	})
}
