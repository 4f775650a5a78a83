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
	a.moveDamagedAside()
	a.reconcileSecrets(ctx)
	s := a.repair(ctx)
	a.askServices(ctx, s)
	current, stored := a.currentBasis(), s.memory.Applied
	w := wanted{configuration: current.Configuration, ak: a.askTPM(ctx, s), names: a.roleNames(s.memory)}
	if a.loadBasis(s.memory, current); stored == nil || *stored != a.history.stored {
		a.remember(func(m *memory) { a.loadBasis(m, current) })
	}
	a.history.forgetEnded(w, s)
	s.history = a.history
	s.Next = due(w, s, a.now())
	if ctx.Err() == nil { // else services had no time to answer
		a.logAlarms(s.Alarms)
		a.noteReport(s)
		if a.Observer != nil {
			a.Observer.Observed(*s)
		}
	}
	return s, s.Err
}

// forgetEnded lets CAs and names change twice within the hour, if they were right in between.
func (h *history) forgetEnded(w wanted, s *State) {
	for _, c := range s.Certificates {
		if !c.otherTrust {
			delete(h.renewed, Reason{causeTrust, c.Name})
		}
		if !w.names[c.Name].exceed(c.Leaf) {
			delete(h.renewed, Reason{causeNames, c.Name})
		}
	}
}

// askServices makes a handshake with each service that is not being reloaded.
func (a *Agent) askServices(ctx context.Context, s *State) {
	before := a.history.unserved
	a.history.unserved = nil
	for _, one := range s.Sets {
		if one.TrustErr != nil {
			a.log.Warn("cannot compare the CAs", "set", one.Name, "error", one.TrustErr)
		}
		if one.Reloading != nil {
			s.Soon = true
			continue
		}
		answers, err := one.set.install.Ask(ctx, one.set.items)
		if err != nil {
			s.raise(AlarmServed, alarm.Warning, "", fmt.Sprintf("cannot ask what the services of set %s serve: %v", one.Name, err))
		}
		s.mark(answers.Stale, func(c *Certificate) { c.stale = true })
		for _, f := range answers.Served { // only these: a renewal cannot help a service that the last one left in doubt
			s.mark([]string{f.Certificate}, func(c *Certificate) { c.stranger = errors.As(f.Err, new(*probe.WrongLeafError)) })
		}
		for _, f := range slices.Concat(answers.Served, answers.Unverified) {
			if put(&s.Served, f.Certificate, f.Err == nil); f.Err != nil {
				put(&a.history.unserved, f.Certificate, cmp.Or(before[f.Certificate], s.Time))
				s.notServed(f, a.history.unserved[f.Certificate])
			}
		}
	}
}

// notServed raises an alarm once a service has had its time.
func (s *State) notServed(f install.Finding, since time.Time) {
	if s.Time.Sub(since) < settleTime {
		s.Soon = true
	} else {
		s.raise(AlarmServed, alarm.Warning, f.Certificate, f.Err.Error())
	}
}

// mark changes the certificates with these names.
func (s *State) mark(names []string, change func(*Certificate)) {
	for i, c := range s.Certificates {
		if slices.Contains(names, c.Name) {
			change(&s.Certificates[i])
		}
	}
}

// askTPM returns the Name of the attestation key, "" if the TPM is in use or fails. A renewal
// reports such a failure.
func (a *Agent) askTPM(ctx context.Context, s *State) (ak string) {
	if !a.turn.TryAcquire(1) {
		return ""
	}
	defer a.turn.Release(1)
	err := a.tpm.use(ctx, func(prover *host.Prover) (err error) {
		s.TPM, err = prover.Condition(ctx)
		name, failed := prover.AKName(ctx)
		ak = hex.EncodeToString(name)
		return errors.Join(err, failed)
	})
	if err != nil {
		s.TPM = nil
		a.log.Debug("cannot read the state of the TPM", "error", err)
	} else if s.TPM.LockedOut {
		s.raise(AlarmLockout, alarm.Warning, "", fmt.Sprintf("the TPM refuses authorisations after %d failed ones", s.TPM.FailedTries))
	}
	return ak
}
