// SPDX-License-Identifier: Apache-2.0

package health

import (
	"funlab.casa/omen/internal/operator/condition"
	"funlab.casa/omen/internal/operator/keylimestatus"
	"funlab.casa/omen/internal/operator/openbao"
	"funlab.casa/omen/internal/operator/runline"
	"funlab.casa/omen/internal/shared/keylimestate"
	"funlab.casa/omen/internal/util/termsafe"
)

// maxUnknownMachines is the maximum number of unknown machines that get an individual finding.
const maxUnknownMachines = 10

// checkKeylime finds hosts that Keylime does not attest, and machines that are registered with
// Keylime but are not hosts of the fleet.
func (c *checker) checkKeylime() {
	attestations := c.Keylime
	known := attestations != nil && attestations.Outage() == nil
	for _, h := range c.hosts {
		a := h.Keylime
		switch {
		case a == nil || a.Detail == "" || !h.HasLoggedIn():
		case a.Waiting:
			c.add(NotChecked, StepKeylime, h.Name, "%s.", a.Detail).isWaiting = true
		case !known:
			c.noteKeylimeOutage(attestations, h)
		case h.IsRestricted() && !h.IsBlocked(): // checkRestriction has named the cause
		case !h.IsBlocked() || a.State == keylimestate.Failing:
			c.noteAttestation(h.Name, a)
		}
		if !h.IsBlocked() {
			c.checkComingRestriction(h)
			c.checkRequirement(h)
			c.checkPrograms(h)
		}
	}
	c.checkAttestationClock()
	c.checkFormerPollers()
	if known && attestations.Poll.ForgetsFailures {
		c.addGlobalFinding(Warning, StepKeylime, nil, "The verifier is older than Keylime 7.14.3. In push mode, it forgets a failure at the host's next pass, so a quick reboot can hide a violation.").
			withHint("Upgrade Keylime's servers, and leave auto_recover_attestation_failures off.")
	}
	if known && attestations.Poll.Lag != nil {
		c.noteLag(*attestations.Poll.Lag)
	}
	if attestations != nil && attestations.Quarantines.IsSuspended() {
		c.addGlobalFinding(Problem, StepKeylime, nil, "Automatic quarantine is suspended until at least %s, because more hosts violated their policy than the hourly limit allows.",
			termsafe.Time(attestations.Quarantines.SuspendedUntil)).
			withHint("Correct the policy and recover the failing hosts, or quarantine them yourself. Only then end the suspension: omen quarantine --resume").withCommand(runline.ShowHosts())
	}
	if known {
		c.noteUnknownMachines(attestations.Unknown)
	}
}

func (c *checker) noteLag(lag keylimestate.Lag) {
	c.addGlobalFinding(Warning, StepKeylime, nil, "The verifier has fallen behind: it attests a typical host every %d seconds, although its quote_interval is %d.", lag.Measured, lag.QuoteInterval).
		withHint("Raise quote_interval, or give the verifier more CPU cores. " + keylimestatus.SeeVerifierSizeHint)
}

// checkPrograms names the next step of a host whose attest_programs is not in effect.
func (c *checker) checkPrograms(h *host) {
	if c.Keylime == nil {
		return // checkKeylime reports the unreadable records
	}
	if entry := c.File.Find(h.Name); entry != nil && entry.AttestPrograms && !c.Keylime.Record(h.Name).WantsPrograms() {
		c.add(Problem, StepKeylime, h.Name, "OpenBao does not have attest_programs, which %s sets.", c.File.File).withCommand(runline.Apply())
		return
	}
	if h.Keylime == nil || h.Keylime.Programs == nil || !h.HasLoggedIn() {
		return
	}
	if p := h.Keylime.Programs; p.Detail != "" {
		f := c.add(Problem, StepKeylime, h.Name, "%s.", capitalize(p.Detail))
		f.Condition.Code = condition.ProgramsUnchecked
		f.Hint = p.Hint
		f.Command = p.Command
		f.OnHost = p.OnHost
	}
	for _, caveat := range h.Keylime.Programs.Caveats {
		if caveat.Checks == keylimestatus.ProgramsNotChecked {
			c.add(Problem, StepKeylime, h.Name, "%s.", capitalize(caveat.Detail)).withHint(caveat.Hint).Condition.Code = condition.ProgramsUnchecked
		} else {
			c.add(NotChecked, StepKeylime, h.Name, "%s.", capitalize(caveat.Detail)).withHint(caveat.Hint).isNote = true
		}
	}
}

// checkFormerPollers finds unlisted hosts whose reports compete with those of the file's polling host.
func (c *checker) checkFormerPollers() {
	var records []openbao.Host
	for _, h := range c.hosts {
		records = append(records, h.Host.Host)
	}
	for _, h := range condition.PossibleFormerPollers(c.File, records, c.Time) {
		if condition.MayPoll(c.HostPolicies.Value[h.Name], c.AuthPath) {
			problem, hint := condition.DescribeFormerPoller(h.Name, c.File.File)
			c.add(Problem, StepKeylime, h.Name, "%s.", problem).withHint(hint + ".")
		}
	}
}

// noteKeylimeOutage adds a finding that the attestation state of a host is unknown. It is a problem
// if Keylime has been polled before, because attestation or its monitoring has then stopped.
func (c *checker) noteKeylimeOutage(attestations *keylimestatus.Attestations, h *host) {
	level := NotChecked
	if attestations != nil && attestations.Poll != nil {
		level = Problem
	}
	c.addGlobalFinding(level, StepKeylime, []*host{h}, "Cannot tell whether Keylime attests the hosts: %s.", h.Keylime.Detail).
		withAdviceOf(h.Keylime)
}

func (c *checker) noteAttestation(name string, a *keylimestatus.Attestation) {
	level := Problem
	switch a.State {
	case keylimestate.Attested, keylimestate.Pending, keylimestate.Unreachable, keylimestate.Unknown:
		if !a.Severe {
			level = Warning
		}
	default:
	}
	subject := "Keylime state " + string(a.State)
	if a.State == keylimestate.Attested { // the detail says why that state means too little
		subject = "Keylime"
	}
	f := c.add(level, StepKeylime, name, "%s: %s.", subject, a.Detail)
	f.Condition.Code = condition.Unattested
	f.withAdviceOf(a)
}

// withAdviceOf copies the hint and the command for a Keylime state.
func (f *Finding) withAdviceOf(a *keylimestatus.Attestation) {
	f.Hint = a.Hint
	f.Command = a.Command
	f.OnHost = a.OnHost
	f.EnablesHost = a.EnablesHost
}

func (c *checker) noteUnknownMachines(machines []keylimestate.Machine) {
	for _, m := range machines[:min(len(machines), maxUnknownMachines)] {
		tpm := "its registration is unreadable, or its endorsement key is not a standard one"
		if m.TPMID != "" {
			tpm = "no host has its TPM " + string(m.TPMID)
		}
		f := c.addGlobalFinding(Warning, StepKeylime, nil, "An unknown machine has registered with Keylime as %s: %s.", m.UUID, tpm)
		origin := "It was not added to the verifier."
		if m.Added {
			origin = "It was added to the verifier by hand."
		}
		f.withHint(origin + ` If it is yours, add it to the fleet file. If it is gone, or is not yours, see "Delete a record that no host uses" in /usr/share/doc/omen/docs/reference/keylime.md.`).
			withCommand(runline.Read(keylimestate.Path(c.AuthPath)))
	}
	if len(machines) > maxUnknownMachines {
		c.addGlobalFinding(Warning, StepKeylime, nil, "At least %d more unknown machines have registered with Keylime.", len(machines)-maxUnknownMachines).
			withHint("This command lists them.").withCommand(runline.Read(keylimestate.Path(c.AuthPath)))
	}
}
