// SPDX-License-Identifier: Apache-2.0

package agent

import (
	"context"

	"funlab.casa/omen/internal/shared/program"
)

// namesTrust reports whether a reason names the [[certificate]] table of the system trust store.
func (a *Agent) namesTrust(reason Reason) bool {
	return reason.Certificate == program.Trust && a.config.SystemTrust() != "" && a.certificate(program.Trust) == nil
}

// renewTrust updates only the system trust store. It is not recorded as a renewal, because that
// would hide a failure to renew the certificates.
func (a *Agent) renewTrust(ctx context.Context) (*Outcome, error) {
	if err := a.readTrust(); err != nil {
		return nil, err
	}
	if err := a.newRenewal().follow(ctx, chains{}); err != nil {
		return nil, err
	}
	if err := a.keepStore(ctx); err != nil {
		return nil, err
	}
	s := a.State()
	return &Outcome{Host: s.Host, InUse: s.InUse, Renewed: []string{program.Trust}}, nil
}
