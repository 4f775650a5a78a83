// SPDX-License-Identifier: Apache-2.0

package keylime

import (
	"crypto/x509"

	"funlab.casa/omen/internal/util/safefs"
)

// Written is the former name of [Change].
//
// Deprecated: Use Change.
type Written = Change

// Place is the former name of [EntryChange].
//
// Deprecated: Use EntryChange.
type Place = EntryChange

// Leave is the former name of [PrepareRemoval].
//
// Deprecated: Use PrepareRemoval.
func Leave(config *safefs.Dir, profile Profile) (Change, error) {
	return PrepareRemoval(config, profile)
}

// LaidDir is the former name of [LiveDir].
//
// Deprecated: Use LiveDir.
const LaidDir = LiveDir

// IsOurs is the former name of [IsManaged].
//
// Deprecated: Use IsManaged.
func IsOurs(content []byte) bool {
	return IsManaged(content)
}

// Stopping is the former name of [BlockingError].
//
// Deprecated: Use BlockingError.
func Stopping(findings []Finding) error {
	return BlockingError(findings)
}

// ErrNoWayBack is the former name of [ErrBackupMissing].
//
// Deprecated: Use ErrBackupMissing.
var ErrNoWayBack = ErrBackupMissing

// OldAgentRemedy is the former name of [OldAgentHint].
//
// Deprecated: Use OldAgentHint.
const OldAgentRemedy = OldAgentHint

// UnknownAgentRemedy is the former name of [UnknownAgentHint].
//
// Deprecated: Use UnknownAgentHint.
const UnknownAgentRemedy = UnknownAgentHint

// Fits is the former name of [Profile.MatchesUsage].
//
// Deprecated: Use MatchesUsage.
func (p Profile) Fits(leaf *x509.Certificate) bool {
	return p.MatchesUsage(leaf)
}
