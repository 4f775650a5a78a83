// SPDX-License-Identifier: Apache-2.0

package agent

import (
	"context"
	"encoding/hex"
	"errors"
	"maps"
	"slices"

	"funlab.casa/omen/attest/host"
)

// Reconcile runs one reconcile pass. It repairs whatever needs no renewal, reads the State, probes
// the services and the TPM, and plans the next renewal. It logs new alarms and notifies the
// Observer. An unresponsive service delays the pass by a few seconds.
//
// The State is valid even if Reconcile returns an error. A set that cannot be read counts as not
// installed.
func (a *Agent) Reconcile(ctx context.Context) (*State, error) {
	if err := a.loadTrust(); err != nil {
		a.log.Warn("cannot check whether the CAs have changed", "error", err)
	}
	a.moveDamagedStateAside()
	a.reconcileSecrets(ctx)
	a.updatePins(ctx)
	s := a.repair(ctx)
	for _, setState := range s.Sets {
		if setState.TrustErr != nil {
			a.log.Warn("cannot check whether the CAs have changed", "set", setState.Name, "error", setState.TrustErr)
		}
	}
	observed := a.observe(ctx, s, probeAndRecord)
	observed.unlisted.outdated = a.settleUnlisted(ctx, s, observed.unlisted)
	akName := a.inspectTPM(ctx, s)
	a.allowSettling(s, observed)
	s.assess(observed)
	current := a.currentAppliedConfig()
	stored := s.saved.Applied
	issuedFor := s.saved.IssuedFor
	desired := desiredState{configFingerprint: current.Configuration, akName: akName, names: a.cachedRoleNames(s.saved)}
	a.loadAppliedConfig(s.saved, current)
	if stored == nil || *stored != a.history.storedConfig || !maps.Equal(issuedFor, s.saved.IssuedFor) {
		a.updateStateOrWarn(func(saved *stateFile) { a.loadAppliedConfig(saved, current) })
	}
	a.history.forgetResolvedCauses(desired, s)
	a.history.loadRenewBy(s.saved.Record)
	s.history = a.history
	s.Next = planRenewal(desired, s, a.now())
	if ctx.Err() == nil { // after a cancellation, the probe results are unreliable
		a.logAlarms(s.Alarms)
		a.queueReport(s)
		if a.Observer != nil {
			a.Observer.ObserveState(*s)
		}
	}
	return s, s.Err
}

// loadRenewBy takes over OpenBao's deadline from a renewal by another process, such as a manual command or
// the daemon before a reboot. It takes each stored deadline only once, because the state file keeps an old
// deadline if the disk is not writable. After a failure, the retry keeps the deadline that it has.
func (h *history) loadRenewBy(saved Record) {
	if saved.Failure != nil || saved.RenewBy.Equal(h.storedRenewBy) {
		return
	}
	h.storedRenewBy = saved.RenewBy
	h.renewBy = saved.RenewBy
}

// forgetResolvedCauses resets the hourly renewal limit for each certificate whose CAs or names are
// up to date again. A second change within the hour then triggers a renewal without delay.
func (h *history) forgetResolvedCauses(desired desiredState, s *State) {
	for _, c := range s.Certificates {
		if !c.trustChanged {
			delete(h.lastRenewed, Reason{causeTrustChanged, c.Name})
		}
		if !desired.names[c.Name].anyMissingFrom(c.Leaf) {
			delete(h.lastRenewed, Reason{causeNewNames, c.Name})
		}
	}
}

// updateCertificates calls update on each certificate whose name is in names.
func (s *State) updateCertificates(names []string, update func(*Certificate)) {
	for i, c := range s.Certificates {
		if slices.Contains(names, c.Name) {
			update(&s.Certificates[i])
		}
	}
}

// inspectTPM adds the TPM's condition to s, and returns the name of the AK. It returns "" if the
// TPM is in use or fails. It saves any fault for commands that do not open the TPM. While the TPM is
// in use, the saved fault stays.
func (a *Agent) inspectTPM(ctx context.Context, s *State) (ak string) {
	if !a.tpmLock.TryAcquire(1) {
		return ""
	}
	defer a.tpmLock.Release(1)
	err := a.tpm.withProver(ctx, func(prover *host.Prover) (err error) {
		s.TPM, err = prover.Condition(ctx)
		name, nameErr := prover.AKName(ctx)
		ak = hex.EncodeToString(name)
		return errors.Join(err, nameErr)
	})
	if err != nil {
		s.TPM = nil
		a.log.Debug("cannot read the state of the TPM", "error", err)
	}
	if errors.Is(err, host.ErrBusy) || ctx.Err() != nil {
		return ak
	}
	if health := a.describeTPM(s, err); health != s.saved.TPM {
		s.saved.TPM = health
		a.updateStateOrWarn(func(saved *stateFile) { saved.TPM = health })
	}
	return ak
}

func (a *Agent) describeTPM(s *State, err error) tpmHealth {
	if err != nil {
		return tpmHealth{LockedOut: s.saved.TPM.LockedOut, Fault: "cannot use the TPM: " + err.Error()}
	}
	health := tpmHealth{LockedOut: s.TPM.LockedOut}
	if s.TPM.EndorsementAuth && a.config.TPM.EndorsementAuthFile == "" {
		health.Fault = "the TPM's endorsement hierarchy has a password, but endorsement_auth_file in [tpm] is not set"
	}
	return health
}
