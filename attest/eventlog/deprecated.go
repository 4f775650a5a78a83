// SPDX-License-Identifier: Apache-2.0

package eventlog

import "funlab.casa/omen/attest"

// Proven is the former name of [VerifiedLog].
//
// Deprecated: Use VerifiedLog.
type Proven = VerifiedLog

// Against is the former name of [Log.Verify].
//
// Deprecated: Use Verify.
func (l *Log) Against(selection attest.Selection, values [][]byte) (*VerifiedLog, error) {
	return l.Verify(selection, values)
}
