// SPDX-License-Identifier: Apache-2.0

package setup

import (
	"strings"

	"funlab.casa/omen/internal/operator/openbao"
)

// planPolicies stores the staff policies that are missing or outdated. It keeps a policy that it has
// not written itself, or that was edited since.
func (i *initializer) planPolicies() {
	existing, toCreate := i.plannedRootMounts()
	for _, policy := range staffPolicies(openbao.Fleet{Document: i.desired}, existing, toCreate) {
		path := openbao.PolicyPath(policy.name)
		var stored string
		isReadable := i.Bao.IfAllowed(func(bao *openbao.Client) {
			stored = readPolicy(bao, policy.name)
		})
		switch {
		case stored == strings.TrimSpace(policy.text()):
		case !isReadable || i.Bao.CannotUpdate(path):
			i.Notef("this token may not store the policy %s", policy.name)
		case stored == "" || isUnedited(stored):
			i.Add("store the policy "+policy.name, policy.change())
		default:
			i.Notef("the policy %s was edited or written by hand, and stays unchanged. To see the current rules, run: omen init --policies", policy.name)
		}
	}
	if i.Bao.Namespace == "" {
		UpdateBackupPolicy(i.Plan)
	}
}

func readPolicy(bao *openbao.Client, name string) string {
	return strings.TrimSpace(openbao.Get[struct{ Policy string }](bao, openbao.PolicyPath(name)).Policy)
}

// isUnedited reports whether a stored policy still has the checksum in its first line.
func isUnedited(stored string) bool {
	_, rules, _ := strings.Cut(stored, "\n")
	return stored == staffPolicy{rules: rules}.text()
}

// plannedRootMounts is like [rootMounts], but includes the CAs that the plan has yet to create.
func (i *initializer) plannedRootMounts() (existing, toCreate []string) {
	for _, m := range i.desired.PKIMounts() {
		if mount := i.newRootMounts[m.Path]; mount != "" {
			existing = append(existing, mount)
			continue
		}
		found, missing := rootMounts(i.Bao.Child(), openbao.Fleet{PKI: *m})
		existing = append(existing, found...)
		toCreate = append(toCreate, missing...)
	}
	return existing, toCreate
}
