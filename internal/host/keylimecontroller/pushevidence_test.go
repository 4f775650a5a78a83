// SPDX-License-Identifier: Apache-2.0

package keylimecontroller

import (
	"encoding/json"
	"testing"
)

func FuzzStoredAttestation(f *testing.F) {
	f.Add(`{"links": {"self": "/3"}, "attributes": {"evaluation": "fail", "evidence": [{"evidence_type": "tpm_quote",
		"capabilities": {"certification_keys": [{"public": "AAAA"}]}, "data": {"message": "AAAA", "signature": "ABQACwAA"}}]}}`)
	f.Fuzz(func(t *testing.T, text string) {
		var stored storedAttestation
		if json.Unmarshal([]byte(text), &stored) != nil {
			return
		}
		if stored.verify(hexDigest([]byte{0, 0, 0})).authentic {
			t.Errorf("verified without a key: %s", text)
		}
	})
}
