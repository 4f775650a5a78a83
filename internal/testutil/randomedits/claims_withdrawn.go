// SPDX-License-Identifier: Apache-2.0

package randomedits

import (
	"regexp"
	"slices"
	"strings"
)

// A withdrawalKind is one kind of permission that a host can lose.
type withdrawalKind string

const (
	lostNames       withdrawalKind = "names"
	lostSecret      withdrawalKind = "secret"
	lostLifetime    withdrawalKind = "lifetime"
	lostRoleSetting withdrawalKind = "role setting"
	lostTPM         withdrawalKind = "TPM"
	lostExemption   withdrawalKind = "exemption from attestation"
)

// A withdrawal is a sentence of omen apply that says what a host can no longer do.
type withdrawal struct {
	sentence string
	isInPlan bool           // false if the result lists it as in effect
	kind     withdrawalKind // "" for an unknown sentence
	profile  string         // identifies the host's PKI role, if the sentence has a role
	field    string         // the name of a role setting
	value    string
}

func planPatterns() map[withdrawalKind]string {
	const role = `(?P<profile>\S+): `
	return map[withdrawalKind]string{
		lostNames:       role + `remove (?P<value>.+)`,
		lostSecret:      `remove the permission to read the secret (?P<value>\S+)`,
		lostLifetime:    role + `set the certificate lifetime to (?P<value>\S+)`,
		lostRoleSetting: role + `set (?P<field>allow_\w+) to (?P<value>false) in the PKI role`,
		lostTPM:         `ban the previous TPM (?P<value>\S+)…`,
	}
}

// resultPatterns leaves out runtime policies, boot policies and other mounts. The fleet has none of them, so a
// sentence about them is wrong.
func resultPatterns(h *host) map[withdrawalKind]string {
	role := `the PKI role pki_int/roles/` + h.Name + `\.(?P<profile>\S+) `
	return map[withdrawalKind]string{
		lostNames:       role + `no longer signs (?P<value>.+)`,
		lostSecret:      `the host can no longer read the secret (?P<value>\S+)`,
		lostLifetime:    role + `signs for at most (?P<value>\S+)`,
		lostRoleSetting: role + `has (?P<field>\w+) = (?P<value>.+)`,
		lostTPM:         `the previous TPM (?P<value>\S+)… is banned`,
		lostExemption:   `attestation is required`,
	}
}

func parseWithdrawal(sentence string, patterns map[withdrawalKind]string) withdrawal {
	for kind, pattern := range patterns {
		expression := regexp.MustCompile("^" + pattern + "$")
		if expression.MatchString(sentence) {
			group := func(name string) string { return expression.ReplaceAllString(sentence, "$"+name) }
			return withdrawal{sentence: sentence, kind: kind, profile: group("profile"), field: group("field"), value: group("value")}
		}
	}
	return withdrawal{sentence: sentence}
}

func (p plan) withdrawals(h *host) (withdrawals []withdrawal) {
	for line := range strings.Lines(p.section(h)) {
		if w := parseWithdrawal(strings.TrimSpace(line), planPatterns()); w.kind != "" {
			w.isInPlan = true
			withdrawals = append(withdrawals, w)
		}
	}
	return withdrawals
}

// withdrawalClaims returns what the plan and the result call withdrawn. A line of the result belongs
// to the last host whose name has begun a line.
func (r *run) withdrawalClaims(c *command) map[*host][]withdrawal {
	claims := map[*host][]withdrawal{}
	for _, h := range r.hosts {
		if planned := c.plan.withdrawals(h); planned != nil {
			claims[h] = planned
		}
	}
	inEffect := regexp.MustCompile(`  in effect[^:]*: (.*)`)
	var subject *host
	for line := range strings.Lines(c.output) {
		if i := slices.IndexFunc(r.hosts, func(h *host) bool { return strings.HasPrefix(line, h.Name) }); i >= 0 {
			subject = r.hosts[i]
		}
		match := inEffect.FindStringSubmatch(line)
		if match == nil {
			continue
		}
		if subject == nil {
			r.t.Fatalf("this line belongs to no enrolled host: %s", line)
		}
		claims[subject] = append(claims[subject], parseWithdrawal(match[1], resultPatterns(subject)))
	}
	return claims
}
