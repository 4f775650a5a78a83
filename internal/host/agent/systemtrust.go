// SPDX-License-Identifier: Apache-2.0

package agent

import (
	"context"
	"fmt"

	"funlab.casa/omen/install"
	"funlab.casa/omen/internal/host/systemtrust"
	"funlab.casa/omen/internal/host/trust"
	"funlab.casa/omen/internal/shared/alarm"
	"funlab.casa/omen/internal/shared/program"
	"funlab.casa/omen/internal/util/errhint"
)

// storeChangedWarning is shown after a command has removed roots from the system trust store.
const storeChangedWarning = "the system trust store has changed: " + program.TrustChangeNote

// systemTrust returns the manager of this agent's roots in the system trust store.
func (a *Agent) systemTrust() *systemtrust.Store {
	return &systemtrust.Store{Config: a.config, LoadConfig: a.LoadConfig, Trust: &a.trust, RootDir: a.root(), StateDir: a.tpm.StateDir, Log: a.log}
}

// targetsSystemTrust reports whether reason refers to the system trust store instead of a real
// certificate.
func (a *Agent) targetsSystemTrust(reason Reason) bool {
	return reason.Certificate == program.Trust && a.config.SystemTrust() != "" && a.certificate(program.Trust) == nil
}

// renewSystemTrust updates only the system trust store. The update is not recorded as a renewal,
// because that would hide an earlier renewal failure.
func (a *Agent) renewSystemTrust(ctx context.Context) (*Outcome, error) {
	if err := a.loadTrust(); err != nil {
		return nil, err
	}
	if err := a.newRenewal().followRotation(ctx, trust.Chains{}); err != nil {
		return nil, err
	}
	if err := a.systemTrust().Sync(ctx); err != nil {
		return nil, err
	}
	s := a.State()
	return &Outcome{Host: s.Host, CurrentGenerations: s.CurrentGenerations, Renewed: []string{program.Trust}}, nil
}

// syncSystemTrust updates the system trust store after a renewal. It returns a failure only to
// one-shot commands. The daemon raises an alarm instead, because an error would make it renew again.
func (a *Agent) syncSystemTrust(ctx context.Context) error {
	store := a.systemTrust()
	if !store.InUse() {
		return nil
	}
	err := store.Sync(ctx)
	if a.IsDaemon {
		return nil
	}
	return err
}

// addSystemTrust adds the managed roots in the system trust store to s, and raises an alarm if they
// do not match the configuration.
func (a *Agent) addSystemTrust(s *State) {
	s.systemTrust = a.systemTrust().Inspect()
	s.SystemRoots = s.systemTrust.Roots
	if err := s.systemTrust.Err; err != nil {
		s.raise(AlarmMissing, alarm.Warning, program.Trust, fmt.Sprintf("%v; %s", err, errhint.Of(err)))
	}
}

// VerifySystemTrust checks that the managed roots are in the system's CA bundle. It returns no findings on
// a host that does not use the system trust store.
func (s *State) VerifySystemTrust() []install.Finding {
	if s.systemTrust == nil {
		return nil
	}
	return s.systemTrust.Verify()
}
