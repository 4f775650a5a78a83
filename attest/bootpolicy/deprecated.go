// SPDX-License-Identifier: Apache-2.0

package bootpolicy

import (
	"crypto/sha256"
	"time"

	"funlab.casa/omen/attest"
)

// Unexplained is the former name of [ObserveIgnoringLog].
//
// Deprecated: Use ObserveIgnoringLog.
func Unexplained(selection attest.Selection, values [][]byte, pcrDigest [sha256.Size]byte, logErr error) (*State, error) {
	return ObserveIgnoringLog(selection, values, pcrDigest, logErr)
}

// Judge is the former name of [Policy.Evaluate].
//
// Deprecated: Use Evaluate.
func (p *Policy) Judge(state *State, now time.Time) *Verdict {
	return p.Evaluate(state, now)
}
