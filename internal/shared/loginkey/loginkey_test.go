// SPDX-License-Identifier: Apache-2.0

package loginkey

import "testing"

func TestVerifyRejectsMalformedKey(t *testing.T) {
	for _, key := range []Public{"", "ed25519-00", "ed25519-x"} {
		if key.Check() == nil || key.Verify([]byte("quote"), make([]byte, 64)) {
			t.Errorf("%q was accepted", key)
		}
	}
}
