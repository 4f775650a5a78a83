// SPDX-License-Identifier: Apache-2.0

package admin

import (
	"fmt"
	"slices"

	"funlab.casa/omen/internal/operator/openbao"
	"funlab.casa/omen/internal/operator/plan"
	"funlab.casa/omen/internal/operator/snapshot"
)

// Enable plans to undo [Quarantine] for host names or patterns, and also returns the hosts that are
// blocked now. OpenBao rejects logins of a disabled identity, so a host stays quarantined if its identity
// cannot be enabled.
//
// The plugin clears a violation even if the host is active. Enable therefore sends that request for an
// active host only if args has the host's name.
func Enable(bao *openbao.Client, args ...string) (p *plan.Plan, blocked []string) {
	p = &plan.Plan{Bao: bao, ContinueOnError: true}
	names := snapshot.ExpandPatterns(bao, args)
	violations := openViolations(p)
	found := false
	for _, name := range names {
		identities := enableIdentities(p, name)
		child := bao.Child()
		if child.Host(name).IsBlocked() {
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
		if reason, ok := violations[name]; ok {
			step.Description += fmt.Sprintf(", and clear its Keylime violation %q", reason)
		}
	}
	if !found {
		bao.Fail(snapshot.HostNotFound(names...))
	}
	return p, blocked
}

// openViolations returns the reason for each host's violation. It adds a note if it cannot read them.
func openViolations(p *plan.Plan) map[string]string {
	child := p.Bao.Child()
	records := child.Keylime()
	if child.Err() != nil {
		p.Notef("cannot tell whether this also clears a Keylime violation, because the attestation records could not be read")
	}
	if records == nil {
		return nil
	}
	reasons := map[string]string{}
	for _, h := range records.Hosts {
		if violation := h.OpenViolation(); violation != nil {
			reasons[h.Name] = violation.Reason
		}
	}
	return reasons
}
