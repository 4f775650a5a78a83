// SPDX-License-Identifier: Apache-2.0

package agent

import (
	"cmp"
	"context"
	"encoding/hex"
	"errors"
	"fmt"
	"slices"
	"time"

	"funlab.casa/omen/attest/host"
	"funlab.casa/omen/install"
	"funlab.casa/omen/install/probe"
	"funlab.casa/omen/internal/shared/alarm"
)

// Look repairs what needs no renewal, reads the State, asks the services and the TPM, and plans the
// next renewal. It logs new alarms and tells the Observer. A silent service costs it some seconds.
// The State is valid even with an error: a set that cannot be read counts as not installed.
func (a *Agent) Look(ctx context.Context) (*State, error) {
	if err := a.loadTrust(); err != nil {
		a.log.Warn("cannot compare the CAs", "error", err)
	}
	a.moveDamagedStateAside()
	a.reconcileSecrets(ctx)
	s := a.repair(ctx)
	a.probeServices(ctx, s)
	current, stored := a.currentAppliedConfig(), s.saved.Applied
	desired := desiredState{configFingerprint: current.Configuration, akName: a.inspectTPM(ctx, s), names: a.cachedRoleNames(s.saved)}
	if a.loadAppliedConfig(s.saved, current); stored == nil || *stored != a.history.stored {
		a.updateStateOrWarn(func(saved *stateFile) { a.loadAppliedConfig(saved, current) })
	}
	a.history.forgetResolvedCauses(desired, s)
	s.history = a.history
	s.Next = planRenewal(desired, s, a.now())
	if ctx.Err() == nil { // else services had no time to answer
		a.logAlarms(s.Alarms)
		a.queueReport(s)
		if a.Observer != nil {
			a.Observer.Observed(*s)
		}
	}
	return s, s.Err
}

// forgetResolvedCauses lets CAs and names change twice within the hour, if they were right in between.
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

// probeServices makes a handshake with each service that is not being reloaded.
func (a *Agent) probeServices(ctx context.Context, s *State) {
	previous := a.history.unservedSince
	a.history.unservedSince = nil
	for _, setState := range s.Sets {
		if setState.TrustErr != nil {
			a.log.Warn("cannot compare the CAs", "set", setState.Name, "error", setState.TrustErr)
		}
		if setState.Reloading != nil {
			s.Soon = true
			continue
		}
		results, err := setState.set.installer.Ask(ctx, setState.set.items)
		if err != nil {
			s.raise(AlarmServed, alarm.Warning, "", fmt.Sprintf("cannot ask what the services of set %s serve: %v", setState.Name, err))
		}
		s.updateCertificates(results.Stale, func(c *Certificate) { c.serviceStale = true })
		for _, f := range results.Served { // only these: a renewal cannot help a service that the last one left in doubt
			s.updateCertificates([]string{f.Certificate}, func(c *Certificate) { c.wrongCertServed = errors.As(f.Err, new(*probe.WrongLeafError)) })
		}
		for _, f := range slices.Concat(results.Served, results.Unverified) {
			if setKey(&s.Served, f.Certificate, f.Err == nil); f.Err != nil {
				setKey(&a.history.unservedSince, f.Certificate, cmp.Or(previous[f.Certificate], s.Time))
				s.handleProbeFailure(f, a.history.unservedSince[f.Certificate])
			}
		}
	}
}

// handleProbeFailure raises an alarm once a service has had its time.
func (s *State) handleProbeFailure(f install.Finding, since time.Time) {
	if s.Time.Sub(since) < settleTime {
		s.Soon = true
	} else {
		s.raise(AlarmServed, alarm.Warning, f.Certificate, f.Err.Error())
	}
}

// updateCertificates changes the certificates with these names.
func (s *State) updateCertificates(names []string, update func(*Certificate)) {
	for i, c := range s.Certificates {
		if slices.Contains(names, c.Name) {
			update(&s.Certificates[i])
		}
	}
}

// inspectTPM returns the Name of the attestation key, "" if the TPM is in use or fails. A renewal
// reports such a failure.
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
	} else if s.TPM.LockedOut {
		s.raise(AlarmLockout, alarm.Warning, "", fmt.Sprintf("the TPM refuses authorisations after %d failed ones", s.TPM.FailedTries))
	}
	return ak
}
