// SPDX-License-Identifier: Apache-2.0

package main

import (
	"errors"
	"os"

	"funlab.casa/omen/internal/operator/remote"
	"funlab.casa/omen/internal/operator/tenanthost"
)

const tenantHelp = `If the fleet file has tenant on another host, omen reaches that host over SSH, as "omen apply" does. That host
needs this version of omen. Without a fleet file, run the command on the tenant's host.`

// tenantFlags are those of the commands that need the tenant's certificate, and work from another machine too.
type tenantFlags struct {
	File string `short:"f" placeholder:"FILE" help:"Fleet file, which names the tenant's host. Default: fleet.toml, if it exists."`
}

func (f tenantFlags) tenant(s *session) (tenanthost.Commands, error) {
	file, err := s.readOptionalFleet(f.File)
	if f.File == "" && errors.Is(err, os.ErrPermission) { // as in another user's directory, after "sudo -u keylime"
		err = nil
	}
	return tenanthost.Commands{Fleet: file, Runner: &remote.Client{}}, err
}

type servePolicyCommand struct{}

// Run answers one request.
func (*servePolicyCommand) Run(s *session) error { return tenanthost.Serve(s.ctx, s.stdin, s.stdout) }
