// SPDX-License-Identifier: Apache-2.0

package main

import (
	"funlab.casa/omen/internal/operator/openbao"
)

// explainUnsetAddress replaces the error of a connection to OpenBao's default address. It only prints the
// fleet file's server, because the file's author must not decide where the operator's token goes.
func (s *session) explainUnsetAddress(err error) error {
	if s.connectedFile == "" || !openbao.FailedAtDefaultAddress(err) {
		return err
	}
	server := ""
	if file, readErr := s.readFleet(s.connectedFile); readErr == nil { // without a valid file, the hint has a placeholder
		server = file.Servers[0]
	}
	return openbao.UnsetAddressError(err, server)
}
