// SPDX-License-Identifier: Apache-2.0

package setup

import (
	"crypto/sha256"
	"fmt"
	"slices"
	"strings"

	"funlab.casa/omen/internal/operator/backup"
	"funlab.casa/omen/internal/operator/openbao"
	"funlab.casa/omen/internal/operator/plan"
	"funlab.casa/omen/internal/shared/keylimestate"
	"funlab.casa/omen/internal/util/lists"
)

// A grant gives capabilities on a list of paths. Both lists are separated by spaces. A path may
// start with one of these placeholders:
//
//   - AUTH for the auth method
//   - PKI for the fleet's issuing mounts
//   - CA for the issuing mounts and the mounts of their roots
type grant struct{ capabilities, paths, extraFields string }

// onCallGrants allow the omen subcommands "hosts", "host", "pending", "quarantine" and "enable".
// They do not allow issuing certificates. They also do not allow changing identities, because a
// policy cannot distinguish a host's identity from a user's.
var onCallGrants = []grant{
	{"read list", "AUTH/host/+ AUTH/hosts/detailed AUTH/verdict/+ AUTH/statistics AUTH/pending PKI/roles/* PKI/certs/* PKI/crl/rotate", ""},
	{"read", "AUTH/fleet AUTH/join-document/+ AUTH/keylime", ""},
	{"update", "AUTH/host/+/quarantine AUTH/host/+/enable AUTH/changes PKI/revoke sys/capabilities-self", ""},
	{"update", "identity/lookup/entity", onlyTPMAliasParameters},
}

// statusGrants allow "omen status". Looking up an identity requires the update capability, but
// changes nothing.
var statusGrants = []grant{
	{"read list", "AUTH/hosts/detailed AUTH/join-document AUTH/tombstone PKI/roles/* PKI/certs/* sys/policies/detailed/acl", ""},
	{"read", "AUTH/fleet AUTH/join-document/+ AUTH/config AUTH/role/+ AUTH/tombstone/+ AUTH/verdict/+ PKI/issuer/+ sys/policies/acl/*", ""},
	{"read", "AUTH/keylime AUTH/host/+/login-key kv/config kv/subkeys/hosts/* kv/subkeys/shared/*", ""},
	{"update", "auth/token/renew-self", ""},
	{"update", "identity/lookup/entity", onlyTPMAliasParameters},
}

// nodeStatusGrants allow "omen status" to check the nodes of the cluster, and which keys for backups exist.
// These paths exist only in the root namespace. OpenBao requires sudo even to read those below sys/.
var nodeStatusGrants = []grant{
	{"read sudo", "sys/ha-status sys/storage/raft/configuration sys/config/state/sanitized sys/plugins/catalog/auth/+ sys/auth/+", ""},
	{"list", backup.KeysPath + "/", ""},
}

// operatorGrants allow all commands except "omen init".
var operatorGrants = []grant{
	{"create read update patch delete list", "AUTH/* PKI/roles/* sys/policies/acl/omen-host-*", ""},
	{"create read update", "sys/policies/acl/" + keylimestate.UnattestedPolicy, ""},
	{"read list", "PKI/crl/rotate sys/policies/acl/* sys/policies/detailed/acl identity/group/id/+", ""},
	{"update", "PKI/revoke identity/lookup/entity", ""},
	{"update delete", "identity/entity/id/+", onlyDisabledParameter},
	{"delete", "identity/entity-alias/id/+", ""},
	// These paths show whether a secret has a value, but never the value itself.
	{"read", "kv/config kv/subkeys/hosts/* kv/subkeys/shared/*", ""},
	{"read list", "CA/roles/* CA/certs/* CA/issuers CA/keys CA/config/acme", ""},
	{"read update patch delete", "CA/config/issuers CA/issuer/+ CA/key/+", ""},
	{"update", "CA/root/rotate/internal CA/issuer/+/sign-self-issued CA/issuer/+/sign-intermediate " +
		"PKI/issuers/import/cert PKI/intermediate/generate/internal PKI/intermediate/set-signed", ""},
}

const (
	onlyDisabledParameter  = `, allowed_parameters = { "disabled" = [] }`
	onlyTPMAliasParameters = `, allowed_parameters = { "alias_name" = ["sha256-*"], "alias_mount_accessor" = [] }`
)

// A staffPolicy is one of the policies for operators and monitoring jobs.
type staffPolicy struct{ name, purpose, rules string }

// text begins with a checksum of the rules, by which "omen init" recognizes an unedited policy.
func (p staffPolicy) text() string {
	return fmt.Sprintf("# omen init updates this policy unless you edit it (%.8x)\n%s", sha256.Sum256([]byte(strings.TrimSpace(p.rules))), p.rules)
}

func (p staffPolicy) change() openbao.Change {
	return openbao.Write(openbao.PolicyPath(p.name), openbao.Fields{"policy": p.text()})
}

// staffPolicies returns the policies for a fleet. See [rootMounts] for existing and toCreate.
func staffPolicies(f openbao.Fleet, existing, toCreate []string) []staffPolicy {
	mounts := map[string][]string{"AUTH": {f.AuthPath}, "PKI": f.Mounts(), "CA": lists.Union(f.Mounts(), slices.Concat(existing, toCreate)...)}
	newMountPaths := slices.Concat(openbao.ConcatPaths([]string{"sys/mounts/"}, toCreate...), openbao.ConcatPaths(toCreate, "/config/crl"))
	mountGrants := []grant{{"update", strings.Join(newMountPaths, " "), ""}}
	return []staffPolicy{
		{"omen-operator", `Allows every command except "omen init". It can write policies and replace CAs, so give it to administrators only.`,
			formatGrants(mounts, slices.Concat(operatorGrants, nodeStatusGrants, mountGrants))},
		{"omen-on-call", `Allows "omen status", "omen hosts", "omen host", "omen pending", "omen quarantine" and "omen enable".`,
			formatGrants(mounts, slices.Concat(onCallGrants, statusGrants, nodeStatusGrants))},
		{"omen-status", `Allows "omen status", "omen hosts" and "omen plan". It cannot change anything or read secrets.`,
			formatGrants(mounts, slices.Concat(statusGrants, nodeStatusGrants))},
	}
}

// Policies returns the plan that writes the staff policies, even if they were edited.
func Policies(bao *openbao.Client) *plan.Plan {
	p := &plan.Plan{Bao: bao}
	f := bao.RequireFleet()
	existing, toCreate := rootMounts(bao.Child(), f)
	for _, policy := range staffPolicies(f, existing, toCreate) {
		p.Add(policy.purpose, policy.change())
	}
	return p
}

// rootMounts returns the mounts that hold the keys of the fleet's roots, as far as the token can
// see them. toCreate lists the mounts that "omen ca replace" will create.
func rootMounts(bao *openbao.Client, f openbao.Fleet) (existing, toCreate []string) {
	bao.PKIMounts = visibleMounts(bao).PathsOfType("pki")
	for _, a := range readAuthorities(bao, f) {
		for _, root := range a.roots {
			if keyIssuer := a.issuerWithKey(root); keyIssuer != nil {
				existing = append(existing, keyIssuer.Mount)
			}
		}
		switch mount, exists := a.newRootMount(bao); {
		case exists:
			existing = append(existing, mount)
		case mount != "":
			toCreate = append(toCreate, mount)
		}
	}
	return existing, toCreate
}

func formatGrants(mounts map[string][]string, grants []grant) string {
	var rules []string
	for _, g := range grants {
		for pattern := range strings.FieldsSeq(g.paths) {
			for _, path := range expandPlaceholder(pattern, mounts) {
				rules = lists.Union(rules, fmt.Sprintf("path %q { capabilities = [\"%s\"]%s }\n", path, strings.ReplaceAll(g.capabilities, " ", `", "`), g.extraFields))
			}
		}
	}
	return strings.Join(rules, "")
}

// expandPlaceholder replaces the placeholder at the start of pattern with each of its mounts, and
// returns the resulting paths.
func expandPlaceholder(pattern string, mounts map[string][]string) []string {
	if first, rest, _ := strings.Cut(pattern, "/"); mounts[first] != nil {
		return openbao.ConcatPaths(mounts[first], "/"+rest)
	}
	return []string{pattern}
}
