// SPDX-License-Identifier: Apache-2.0

package keylimestate

import (
	"slices"
)

// CurrentFormat is the value of [Fleet.Format] in this version of the auth method. An auth method
// without that field accepts only the original format, and rejects a report with any later addition.
const CurrentFormat = 2

// InOriginalFormat returns s without the additions of [CurrentFormat].
func (s Status) InOriginalFormat() Status {
	s.Findings = Findings{}
	if !slices.Contains(originalCauses, s.Cause) {
		s.Cause = CauseRefused
	}
	return s
}
