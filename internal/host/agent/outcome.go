// SPDX-License-Identifier: Apache-2.0

package agent

import (
	"cmp"
	"context"
	"slices"
	"time"

	"funlab.casa/omen/install"
	"funlab.casa/omen/internal/host/secrets"
	"funlab.casa/omen/internal/host/trust"
)

// Outcome describes the result of a renewal.
type Outcome struct {
	Host string `json:"host"` // name of this host in OpenBao
	CurrentGenerations
	Renewed        []string                        `json:"renewed"`   // names of the renewed certificates
	Restarted      []string                        `json:"restarted"` // names of the restarted services
	Certificates   []install.Certificate           `json:"certificates"`
	Unverified     []install.UnverifiedCertificate `json:"not_proven,omitempty"` // installed, but not confirmed by a probe
	Durations      map[Step]time.Duration          `json:"spent_ns"`
	TPMCommands    map[string]int                  `json:"tpm_commands"`      // command counts, keyed by command name (TPM 2.0 Part 2, 6.5.2)
	KeyModeReasons map[string]string               `json:"auto,omitempty"`    // why key = "auto" chose its mode, keyed by certificate name
	RenewBy        time.Time                       `json:"renew_by,omitzero"` // OpenBao's deadline for the next login, if any

	Authorities    map[string][]trust.Authority `json:"authorities,omitempty"`     // see [Record.Authorities]
	EntityPolicies []string                     `json:"entity_policies,omitempty"` // see [Record.EntityPolicies]
	ExpiredCRLs    map[string]time.Time         `json:"old_crls,omitempty"`        // see [Record.ExpiredCRLs]

	Started   []string `json:"started,omitempty"`    // stopped units that the renewal has started
	SiteFiles []string `json:"site_files,omitempty"` // notes on the site's files that the renewal has replaced or left

	Secrets   []secrets.Status `json:"secrets,omitempty"`
	ResealErr error            `json:"-"` // why a secret could not be sealed to this renewal's PCR policy
}

// recordResult saves the result of a renewal in the state file, and notifies the Observer. A
// canceled renewal starts no cooldown, and is not passed to the Observer.
func (r *renewal) recordResult(ctx context.Context, outcome *Outcome, err error) {
	r.stopwatch.begin(r.stopwatch.step) // account for the time of the last step
	a := r.agent
	now := r.agent.now()
	current := r.agent.currentAppliedConfig()
	applied := r.updateHistory(current)
	saveErr := a.updateState(func(saved *stateFile) {
		saved.LastAttempt = now
		saved.Failure = a.describeFailure(err)
		saved.FailedCertificates = slices.Concat(r.failed, r.rolledBack)
		saved.Clock = cmp.Or(a.clockOffset(), saved.Clock)
		if outcome != nil { // also true for a partial failure in which some orders were dropped
			saved.addOutcome(outcome)
		}
		saved.noteLogin(r.session != nil, err)
		if r.session != nil {
			saved.CheckInFailure = checkInFailure{}
		}
		if err == nil {
			saved.TPM.Fault = ""
			saved.LastSuccess = now
			saved.Cooldown = cooldown{}
		} else if ctx.Err() == nil && IsNotServed(err) {
			saved.Cooldown = cooldown{current.Configuration, now.Add(a.State().cooldownDuration())}
		}
		saved.Applied = cmp.Or(applied, saved.Applied)
		r.saveFingerprints(saved)
	})
	a.stashUnsavedFailure(now, a.describeFailure(err), saveErr)
	if err == nil {
		a.history.renewBy = outcome.RenewBy
	}
	if a.Observer != nil && (err == nil || ctx.Err() == nil) {
		a.Observer.ObserveAttempt(r.stopwatch.attempt(err, now))
	}
}

// updateHistory records the renewed certificates in the in-memory history, which works even if the
// disk is not writable. It returns the new appliedConfig for the state file, or nil if no
// certificate has changed.
func (r *renewal) updateHistory(current appliedConfig) *appliedConfig {
	if len(r.installed)+len(r.rolledBack) == 0 {
		return nil
	}
	for _, reason := range r.reasons {
		if slices.Contains(r.installed, reason.Certificate) {
			setMapEntry(&r.agent.history.lastRenewed, reason, r.agent.now())
		}
	}
	return r.agent.updateAppliedConfig(current, r.installed, r.rolledBack)
}

// addOutcome merges an outcome into the record. It keeps the entries of certificates that were not
// renewed.
func (r *Record) addOutcome(o *Outcome) {
	o.Host = cmp.Or(o.Host, r.Host) // o.Host is empty if the renewal installed only roots and did not log in
	r.Host = o.Host
	r.RenewBy = o.RenewBy
	for _, name := range o.Renewed {
		r.EntityPolicies = o.EntityPolicies
		r.ExpiredCRLs = o.ExpiredCRLs
		setMapEntry(&r.Authorities, name, o.Authorities[name])
		if reason := o.KeyModeReasons[name]; reason != "" {
			setMapEntry(&r.KeyModeReasons, name, reason)
		}
	}
}

// clockOffset returns the clock offset measured from OpenBao's last response, or nil if there has
// been no response.
func (a *Agent) clockOffset() *Clock {
	if a.bao != nil {
		if offset, ok := a.bao.ClockOffset(); ok {
			return &Clock{Offset: offset, At: a.now()}
		}
	}
	return nil
}
