// SPDX-License-Identifier: Apache-2.0

package planner

import (
	"errors"
	"fmt"
	"slices"
	"strings"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/internal/operator/openbao"
	"funlab.casa/omen/internal/util/lists"
)

// pkiRoleRules returns the policy rules that allow a host to request certificates from the given
// PKI roles and to read the roles' allowed names.
func pkiRoleRules(rolePaths ...string) (text string) {
	for _, path := range rolePaths {
		text += fmt.Sprintf(signRuleFormat, strings.Replace(path, "/roles/", "/sign/", 1)) + formatRule(path, "read")
	}
	return text
}

const signRuleFormat = `path "%s" {
  capabilities        = ["update"]
  required_parameters = ["csr"]
  allowed_parameters  = { "csr" = [], "ttl" = [], "format" = [] }
}
`

func formatRule(path, capability string) string {
	return fmt.Sprintf("path %q {\n  capabilities = [%q]\n}\n", path, capability)
}

func readWriteRule(path string) string {
	return fmt.Sprintf("path %q {\n  capabilities = [\"read\", \"update\"]\n}\n", path)
}

// replaceManagedRules replaces the managed rules in the policy text with the desired rules, and
// preserves all other text. If the managed rules differ only in formatting, it returns text
// unchanged.
func replaceManagedRules(text, desired string, isManaged func(openbao.Rule) bool) (string, error) {
	if strings.HasPrefix(strings.TrimSpace(text), "{") {
		return "", errors.New("it is written in JSON")
	}
	existing, err := openbao.ParseRules(text)
	existing = lists.Filter(existing, isManaged)
	if len(existing) == strings.Count(desired, "path \"") && hasRules(existing, desired) {
		return text, err
	}
	for _, rule := range slices.Backward(existing) {
		text = text[:rule.Start] + text[rule.End:]
	}
	text = strings.TrimSpace(text)
	if text != "" {
		text += "\n"
	}
	return text + desired, err
}

// hasRules reports whether policy contains every rule in text, regardless of formatting.
func hasRules(policy openbao.Rules, text string) bool {
	desired, err := openbao.ParseRules(text)
	return err == nil && !slices.ContainsFunc(desired, func(r openbao.Rule) bool { return !slices.ContainsFunc(policy, r.Equal) })
}

// GrantsRole reports whether policy has the rules that omen writes for a PKI role.
func GrantsRole(policy openbao.Rules, rolePath string) bool {
	return hasRules(policy, pkiRoleRules(rolePath))
}

// policyChange writes a host's policy, or deletes it if it is empty.
func policyChange(host, text string) openbao.Change {
	path := openbao.PolicyPath(attest.HostPolicy(host))
	if text == "" {
		return openbao.Delete(path)
	}
	return openbao.Write(path, map[string]any{"policy": text})
}

// withoutRules returns the policy without the given generated rules. It returns an invalid policy
// unchanged, which planPolicy reports.
func withoutRules(policy, generated string) string {
	if generated == "" {
		return policy
	}
	rules, _ := openbao.ParseRules(generated) // generated rules always parse
	pruned, err := replaceManagedRules(policy, "", func(r openbao.Rule) bool { return slices.ContainsFunc(rules, r.Equal) })
	if err != nil {
		return policy
	}
	return pruned
}
