// SPDX-License-Identifier: Apache-2.0

package condition

import "funlab.casa/omen/internal/operator/openbao"

// Conditions of a host's record. Nothing current is known about a host that has one of them.
const (
	Blocked       Code = "blocked"
	NeverLoggedIn Code = "never-logged-in"
	Unreported    Code = "unreported"
)

// OfRecord returns "" for an active host that has reported.
func OfRecord(h openbao.Host) Code {
	switch {
	case h.IsBlocked():
		return Blocked
	case !h.HasLoggedIn():
		return NeverLoggedIn
	case h.Report == nil:
		return Unreported
	}
	return ""
}
