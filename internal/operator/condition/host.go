// SPDX-License-Identifier: Apache-2.0

package condition

import (
	"funlab.casa/omen/internal/operator/openbao"
	"funlab.casa/omen/internal/shared/joindoc"
	"funlab.casa/omen/internal/util/x509util"
)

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

// Conditions of the CAs with which a host verifies OpenBao.
const (
	ListenerCAMissing Code = "listener-ca-missing"
	ListenerCAExtra   Code = "listener-ca-extra"
)

// OfListenerCAs compares the join document that a host uses with the current document.
func OfListenerCAs(used, current *joindoc.Document) (found []Condition) {
	if used.ServerCA == current.ServerCA { // saves parsing the CAs for each host
		return nil
	}
	for _, ca := range x509util.Subtract(current.ServerCAs(), used.ServerCAs()) {
		found = append(found, Condition{Code: ListenerCAMissing, Fix: Join, CA: ca})
	}
	for _, ca := range x509util.Subtract(used.ServerCAs(), current.ServerCAs()) {
		found = append(found, Condition{Code: ListenerCAExtra, Fix: Join, CA: ca})
	}
	return found
}
