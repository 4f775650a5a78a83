// SPDX-License-Identifier: Apache-2.0

package planner

import (
	"slices"
	"strings"

	"funlab.casa/omen/internal/operator/fleet"
	"funlab.casa/omen/internal/operator/openbao"
	"funlab.casa/omen/internal/shared/program"
	"funlab.casa/omen/internal/util/lists"
)

// A host gains no secret and no certificate until OpenBao has stored its conditions, login_key and
// require_attestation. The order of the phases ensures that for each condition that the plan stores. This file
// covers a login key that the plan cannot read.

// postponesGains reports whether the host must do with what it has.
func (p *hostPlanner) postponesGains() bool { return p.mustReadLoginKey() && !p.usesSSH() }

// lacksCondition reports whether the file sets a condition that OpenBao has not stored yet.
func (p *hostPlanner) lacksCondition() bool {
	if RequiresAttestation(p.host) && p.storedRequirement() == nil {
		return true
	}
	return p.lacksOperatorKey()
}

// postponeGainedNames returns the names of cert that the plan may grant. The user keylime holds the Keylime
// agent's certificate anyway.
func (p *hostPlanner) postponeGainedNames(cert fleet.Certificate) []string {
	if !p.postponesGains() || cert.Name == keylimeAgentName {
		return cert.Names
	}
	var held []string
	cert.Host = p.name
	if role := p.observed.Roles[p.observed.rolePath(cert)]; role != nil && p.maySign(role.Path()) {
		held = role.Names()
	}
	for _, path := range p.earlierRoles {
		if role := p.observed.EarlierRoles[path]; role != nil && role.Program() == cert.Name {
			held = lists.Union(held, role.Names()...)
		}
	}
	if gained := lists.Subtract(cert.Names, held...); len(gained) > 0 {
		p.warnAboutPostponedGain("request " + strings.Join(gained, ", ") + " for " + cert.Name)
	}
	return lists.Filter(cert.Names, func(name string) bool { return slices.Contains(held, name) })
}

// maySign reports whether the host's present policy lets it use a PKI role.
func (p *hostPlanner) maySign(rolePath string) bool {
	policy, _ := openbao.ParseRules(p.basePolicy()) // planPolicy reports an invalid policy
	rule := policy.Match(strings.Replace(rolePath, "/roles/", "/sign/", 1))
	return rule.Allows("update")
}

func (p *hostPlanner) postponeGainedGrants(grants grantPlan) grantPlan {
	if !p.postponesGains() {
		return grants
	}
	for _, e := range grants.gained() {
		p.warnAboutPostponedGain(describeGrant(e))
		grants.after = lists.Subtract(grants.after, e)
	}
	return grants
}

func (p *hostPlanner) warnAboutPostponedGain(permission string) {
	p.warnf("%s may not %s until its login key is recorded", p.host.Name, permission)
}

// warnAboutEarlierTokens covers a secret that comes with the login key. A token names its policy, so a token
// from a login without the key also gets what that policy gains.
func (p *hostPlanner) warnAboutEarlierTokens(grants grantPlan) {
	gainsKey := p.host.LoginKey == fleet.On && p.observed.LoginKeyOf(p.host).RequiredKey() == ""
	gainsSecret := slices.ContainsFunc(grants.gained(), func(e program.Extra) bool { return e.Kind == program.SecretPrefix })
	if gainsKey && gainsSecret && p.record.HasLoggedIn() {
		p.warnf("a token that %s got without its login key can read its new secret until that token expires. To prevent that, apply login_key first", p.host.Name)
	}
}
