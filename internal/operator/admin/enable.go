// SPDX-License-Identifier: Apache-2.0

package admin

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"sync"

	"funlab.casa/omen/internal/operator/fleet"
	"funlab.casa/omen/internal/operator/keylimestatus"
	"funlab.casa/omen/internal/operator/openbao"
	"funlab.casa/omen/internal/operator/plan"
	"funlab.casa/omen/internal/operator/planner"
	"funlab.casa/omen/internal/operator/snapshot"
	"funlab.casa/omen/internal/shared/keylimestate"
	"funlab.casa/omen/internal/util/termsafe"
)

// Enable plans to undo [Quarantine] for host names or patterns, and also returns the hosts that are
// blocked now. OpenBao rejects logins of a disabled identity, so a host stays quarantined if its identity
// cannot be enabled.
//
// The plugin clears a failed attestation even if the host is active. Enable therefore sends that request for an
// active host only if args has the host's name.
func Enable(bao *openbao.Client, args ...string) (p *plan.Plan, blocked []string) {
	p = &plan.Plan{Bao: bao, ContinueOnError: true}
	p.Recheck = func(bao *openbao.Client) *plan.Plan {
		current, _ := Enable(bao, args...)
		return current
	}
	names := snapshot.ExpandPatterns(bao, args)
	records := keylimeRecords(p)
	found := false
	for _, name := range names {
		identities := enableIdentities(p, name)
		child := bao.Child()
		if h := child.Host(name); h.IsBlocked() {
			p.Warnf("%s. Enable it only if you trust the machine again", describeBlock(h))
			p.Basis = append(p.Basis, describeBlock(h))
			blocked = append(blocked, name)
		} else if !slices.Contains(args, name) {
			if err := child.Err(); err != nil {
				p.AddFailingStep("allow logins by "+name, err)
			}
			found = true
			continue
		}
		step := setState(p, name, "enable", "allow logins by")
		if step == nil {
			continue
		}
		found = true
		step.DependsOn = identities
		describeClearedFailure(p, step, records.Record(name))
	}
	if !found {
		bao.Fail(snapshot.HostNotFound(names...))
	}
	return p, blocked
}

// describeBlock returns the time and reason of a block, if OpenBao has recorded them.
func describeBlock(h openbao.Host) string {
	change := h.StateChange
	if change == nil {
		return fmt.Sprintf("%s is %s, and OpenBao has no record of when or why", h.Name, h.State)
	}
	reason := cmp.Or(change.Reason, "an operator's decision, with no recorded reason")
	return fmt.Sprintf("%s was %s at %s by %s (%s)", h.Name, h.State, termsafe.Time(change.At), change.By, reason)
}

// keylimeRecords returns the hosts' attestation records. It adds a note if it cannot read them.
func keylimeRecords(p *plan.Plan) *keylimestatus.Attestations {
	child := p.Bao.Child()
	records := child.Keylime()
	if child.Err() != nil {
		p.Notef("cannot tell whether this also clears a Keylime violation, because the attestation records could not be read")
	}
	return keylimestatus.NewAttestations(records)
}

// describeClearedFailure adds the failure that a step clears to its description, and to the plan's basis.
func describeClearedFailure(p *plan.Plan, step *plan.Step, record keylimestate.Record) {
	violation := record.OpenViolation()
	switch {
	case violation != nil:
		step.Description += fmt.Sprintf(", and clear its Keylime violation %q", violation.Reason)
		p.Basis = append(p.Basis, termsafe.Time(violation.At))
	case record.Settings != nil && record.HasFailed():
		step.Description += ", and clear its failed attestation"
		p.Basis = append(p.Basis, step.Description)
	}
}

// WarnAboutMissingConditions warns about each named host for which OpenBao does not enforce the file's
// login_key or require_attestation. file may be nil.
func WarnAboutMissingConditions(p *plan.Plan, file *fleet.Fleet, names []string) {
	readAttestations := sync.OnceValues(func() (*keylimestatus.Attestations, error) {
		bao := p.Bao.Child()
		records := bao.Keylime()
		return keylimestatus.NewAttestations(records), bao.Err()
	})
	for _, name := range names {
		h := file.Find(name)
		if h == nil {
			continue
		}
		bao := p.Bao.Child()
		var missing []string
		if h.LoginKey == fleet.On {
			if key := bao.Host(name).LoginKey.OperatorKey(); key == "" || key != cmp.Or(h.LoginKeyValue, key) {
				missing = append(missing, "login_key")
			}
		}
		if planner.RequiresAttestation(h) {
			attestations, err := readAttestations()
			bao.Fail(err)
			if attestations.Requirement(name) == nil {
				missing = append(missing, "require_attestation")
			}
		}
		if err := bao.Err(); err != nil {
			p.Warnf("cannot tell whether %s is in force for %s: %v", strings.Join(missing, " or "), name, err)
		} else if len(missing) > 0 {
			p.Warnf(`%s would get its secrets and certificates without %s. Run "omen apply %[1]s" first`, name, strings.Join(missing, " or "))
		}
	}
}
