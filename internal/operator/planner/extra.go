// SPDX-License-Identifier: Apache-2.0

package planner

import (
	"crypto/x509"
	"fmt"
	"slices"
	"strings"

	"funlab.casa/omen/internal/operator/fleet"
	"funlab.casa/omen/internal/shared/program"
	"funlab.casa/omen/internal/shared/report"
	"funlab.casa/omen/internal/util/lists"
	"funlab.casa/omen/issuer"
)

// reportedExtras returns the extra join arguments that a host currently has, according to its
// report. r may be nil.
func reportedExtras(r *report.Report) []program.Extra {
	if r == nil {
		return nil
	}
	var secrets []string
	for _, s := range r.Secrets {
		secrets = append(secrets, s.Name)
	}
	reported := fleet.ExtraSettings{Secrets: secrets, Trust: len(r.SystemRoots) > 0, TrustAnyName: r.TrustsAnyName, Quarantine: r.Quarantines}
	return append(reported.Extras(), fleet.KeylimeExtras(r.PushAgent, r.KeylimeSettings)...)
}

func isTrust(e program.Extra) bool { return e.Kind == program.Trust || e.Kind == program.TrustAnyName }

// checkTrust rejects trust = true if none of the roots has name constraints. It reports the error
// only for the first host with that setting. One constrained root is enough, because a host skips
// an unconstrained root that has a constrained successor.
func (c *comparison) checkTrust() {
	roots := c.observed.PKI.Roots()
	i := slices.IndexFunc(c.fleet.Hosts, func(h *fleet.Host) bool { return h.Trust == fleet.On && !h.TrustAnyName })
	if i >= 0 && len(roots) > 0 && !slices.ContainsFunc(roots, issuer.HasDNSConstraints) {
		h := c.fleet.Hosts[i]
		c.Add(h.LineOf("trust"), `to accept the risk, set trust = "any name". See "Limit the root to your domains" in /usr/share/doc/omen/docs/cas.md`,
			"%s cannot trust a root that may sign for any name: %s", h.Name, program.AnyNameWarning)
	}
}

// getsNewValue reports whether the file replaces the value of a setting that the host reports.
func getsNewValue(h *fleet.Host, e program.Extra) bool {
	if isTrust(e) {
		return h.Trust == fleet.On
	}
	return e.Kind == program.KeylimeSettingPrefix && h.KeylimeSettings[e.Name] != ""
}

// argsToNegate returns the join arguments, such as "no-trust", that remove settings from a host. The
// candidates are the settings that the host reports but the file does not list. It warns about each
// candidate that it leaves in place, unless decideGrants has already warned about it.
func (c *comparison) argsToNegate(h *fleet.Host, r *report.Report, grants grantPlan) (args []string) {
	for _, e := range lists.Subtract(reportedExtras(r), h.Extras()...) {
		if r.Document == "" {
			continue // the host is configured manually in agent.toml
		}
		if getsNewValue(h, e) {
			continue
		}
		if e.Kind == program.PushAgent && !h.ForbidsPushAgent() {
			continue // it may have been added manually
		}
		switch {
		case e.Kind == program.PushAgent || c.shouldRemove(h, e):
			e.Negated = true
			args = append(args, e.String())
			if isTrust(e) {
				c.diff.Warnings = lists.Union(c.diff.Warnings, "trust: "+program.TrustChangeNote)
			}
			if e.Kind == program.KeylimeSettingPrefix && mayNeedSetting(h, e.Name) {
				c.diff.Warnings = lists.Union(c.diff.Warnings, h.Name+": "+settingsRemovedNote)
			}
		case e.Kind == program.SecretPrefix && ReportedSecret(r, e.Name).OnlyCopyOf != "": // its drift says what to do instead of pruning
		case !slices.Contains(grants.after, e):
			c.warnf(`%s still has the setting %s, which is not in the fleet file. To remove it, run "omen apply --prune"`, h.Name, e)
		}
	}
	return args
}

// mayNeedSetting reports whether Keylime may still depend on a setting that the host loses.
func mayNeedSetting(h *fleet.Host, key string) bool {
	switch key {
	case program.KeyAgentVersion:
		return false
	case program.KeyAddress, program.KeyVerifier: // each is for only one of the two Keylime agents
		return h.Attest != fleet.On
	}
	return true
}

// The notes about a new root in a system trust store. Each fits one line of a terminal.
const (
	newTrustNote    = "trust: restart programs afterwards. Browsers have their own stores"
	domainLimitNote = "trust: the domain limit breaks Mbed TLS, and Java and Erlang ignore it"
)

// describeNewTrust adds a line to the plan if the host will start to trust the fleet's root, with
// warnings about the limits of that trust.
func (p *hostPlanner) describeNewTrust(step *Step) {
	r := p.record.LastReport()
	if !slices.ContainsFunc(lists.Subtract(p.host.Extras(), reportedExtras(r)...), isTrust) {
		return
	}
	warning := ""
	if p.host.TrustAnyName && slices.ContainsFunc(p.observed.PKI.Roots(), func(root *x509.Certificate) bool { return !issuer.HasDNSConstraints(root) }) {
		warning = fmt.Sprintf(", for any name (%s)", program.AnyNameWarning)
	}
	step.announce(aboutSettings, "add the root CA to the system trust store%s", warning)
	p.diff.Warnings = lists.Union(p.diff.Warnings, newTrustNote)
	if slices.ContainsFunc(p.observed.PKI.Roots(), issuer.HasDNSConstraints) {
		p.diff.Warnings = lists.Union(p.diff.Warnings, domainLimitNote)
	}
}

// compareExtras records a drift for each extra join argument that the host lacks or must drop.
// Fixing such a drift requires a new join.
func (dc *driftCollector) compareExtras(r *report.Report, negated []string) {
	if missing := lists.Subtract(dc.host.Extras(), reportedExtras(r)...); len(missing) > 0 {
		dc.addJoinDifference("the host is not configured with %s", strings.Join(program.FormatExtras(missing), ", "))
	}
	for _, arg := range negated {
		dc.addJoinDifference("the host is still configured with %s", strings.TrimPrefix(arg, program.NegationPrefix))
	}
}

// settingsRemovedNote is the warning shown when "omen apply --prune" removes the Keylime settings
// that the "attest" key had added to a host.
const settingsRemovedNote = "Keylime will return to the addresses and the mode in its own configuration files. " +
	"To keep attestation running, first copy these settings from 50-omen.conf into those files. A Keylime agent keeps its UUID"
