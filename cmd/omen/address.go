// SPDX-License-Identifier: Apache-2.0

package main

import (
	"funlab.casa/omen/internal/operator/openbao"
)

// explainUnsetAddress replaces an error that an unset BAO_ADDR explains. It only prints the fleet file's
// server, because the file's author must not decide where the operator's token goes.
func (s *session) explainUnsetAddress(err error) error {
	switch {
	case s.connectedFile == "":
	case openbao.FailedAtDefaultAddress(err):
		return openbao.UnsetAddressError(err, s.serverInFile())
	case openbao.LacksAddressAndToken(err):
		return openbao.NewShellError(s.serverInFile())
	}
	return err
}

// serverInFile returns "" without a valid fleet file. The hint then has a placeholder.
func (s *session) serverInFile() string {
	file, err := s.readFleet(s.connectedFile)
	if err != nil {
		return ""
	}
	return file.Servers[0]
}
