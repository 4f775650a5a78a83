// SPDX-License-Identifier: Apache-2.0

package fleet

import (
	"cmp"
	"maps"
	"slices"
	"strings"

	"funlab.casa/omen/internal/shared/keylimestate"
	"funlab.casa/omen/internal/shared/program"
)

// keySpec describes a key of the fleet file. The parser and the JSON schema use the same lists of
// keys.
type keySpec struct {
	name   string
	help   string
	schema map[string]any // JSON schema of the value
}

var (
	stringSchema     = map[string]any{"type": "string"}
	stringListSchema = map[string]any{"anyOf": []any{stringSchema, map[string]any{"type": "array", "items": stringSchema, "minItems": 1}}}
	boolSchema       = map[string]any{"type": "boolean"}
	tableSchema      = map[string]any{"type": "object"}
)

var topLevelKeys = []keySpec{
	{"server", "Address at which hosts reach OpenBao, https://host:port, or a list of them.", stringListSchema},
	{"shared", "Names that several hosts may have, such as www.example.test behind a load balancer.", stringListSchema},
	{"defaults", "Defaults for all hosts.", tableSchema},
	{"group", "Settings for the hosts of a group, by its name.", tableSchema},
	{"host", "The hosts, by name: 1 to 63 characters of a-z, 0-9 and -.", tableSchema},
}

// commonKeys lists the keys that are valid in the defaults, in a group and in a host.
var commonKeys = []keySpec{
	{"ssh_user", "User for ssh: root, or a user with passwordless sudo. Default: the User of ssh's configuration, else root.", stringSchema},
	{"boot", "What to do if a host boots another state than before: watch records it, enforce refuses the host.",
		map[string]any{"enum": []any{string(BootWatch), string(BootEnforce)}}},
	{"ttl", "Lifetime of certificates, 5m to 2160h. Default: 24h. A ttl in the agent.toml of a host can shorten it.", map[string]any{"type": "string", "pattern": "^([0-9]+(h|m|s|d))+$"}},
	{"trust", "true adds the fleet's root to the system's trust store, false removes it. A root without name limits needs \"any name\". " +
		"Running programs, browsers, Node.js and Python's certifi do not see the root. Java and Erlang ignore its name limits, and Mbed TLS cannot load a root that has any.",
		map[string]any{"enum": []any{true, false, trustAnyName}}},
	{"secrets", "Names of the secrets that the host gets as files, from kv/hosts/HOST/NAME or else kv/shared/NAME.",
		map[string]any{"anyOf": []any{stringSchema, map[string]any{"type": "array", "items": stringSchema}}}},
	{"attest", "Name of a runtime policy that is stored in Keylime's verifier. Omen configures the host's Keylime agent, and adds it to the verifier with that policy. " +
		"true checks TPM quotes only, and false turns this off. It applies only to hosts with agent or push_agent.",
		map[string]any{"anyOf": []any{boolSchema, map[string]any{"type": "string", "pattern": keylimestate.PolicyNamePattern}}}},
	{"agent_version", "Version of a Keylime agent that no package owns, such as 0.2.9. It applies only to hosts with agent.",
		map[string]any{"type": "string", "pattern": program.AgentVersionPattern}},
}

// hostKeys lists the keys that are valid only in a host.
var hostKeys = []keySpec{
	{"group", "Group of the host.", stringSchema},
	{"address", "Name or address of the host, for ssh and for certificates of Keylime's servers.", stringSchema},
	{"was", "Earlier name of the host. omen apply renames it; afterwards the line can go.", stringSchema},
	{"quarantine", "true has this host, which needs tenant, quarantine those that fail Keylime's attestation.", boolSchema},
	{"push_agent", "true if the host runs Keylime's push model agent, which needs the fleet's root but no certificate.", boolSchema},
	{"ssh", "Address for ssh, if it differs: [user@]host[:port].", stringSchema},
	{"tpm", "TPM ID of the host, sha256- followed by 64 hex digits. With it, the host is enrolled without ssh. " +
		"To admit a TPM that has no EK certificate, write uncertified: before the ID. Nothing then proves that the key is in a TPM.",
		map[string]any{"type": "string", "pattern": "^(uncertified:)?([Ss][Hh][Aa]256-)?[0-9a-fA-F]{64}$"}},
}

// settingKeys returns all keys of a host except the program names.
func settingKeys() []keySpec { return slices.Concat(hostKeys, commonKeys) }

// allHostKeys returns all known keys of a host, including the names of the built-in profiles.
func allHostKeys() []keySpec {
	keys := settingKeys()
	for _, name := range program.BuiltInNames() {
		keys = append(keys, keySpec{name, "Names and addresses that certificates for " + name + " may have.", stringListSchema})
	}
	return keys
}

// programKeys returns the keys of a host table that name programs. It rejects keys that look like a
// misspelling of a known key, and keys that are not valid program names.
func (p *parser) programKeys(table map[string]value) (programs []string) {
	known := keyNames(allHostKeys())
	for _, name := range Subtract(slices.Collect(maps.Keys(table)), keyNames(settingKeys())...) {
		_, validName := program.Find(name)
		switch suggestion := program.SuggestName(name, known); {
		case suggestion != "" && !program.IsBuiltIn(name):
			p.add(table[name].line(), "did you mean "+suggestion+"?", "unknown key %q", name)
		case !validName || slices.Contains(keyNames(topLevelKeys), name) || program.IsExtra(name):
			p.add(table[name].line(), suggestKey(name, known), "unknown key %q", name)
		default:
			programs = append(programs, name)
		}
	}
	return program.SortNames(programs)
}

func keyNames(keys []keySpec) []string {
	names := make([]string, len(keys))
	for i, k := range keys {
		names[i] = k.name
	}
	return names
}

// DescribeKeys calls add for each key of a fleet file, with the key's description for the manual
// page.
func DescribeKeys(add func(key, text string)) {
	titles := map[string]string{"defaults": "[defaults]", "group": "[group.NAME]", "host": "[host.NAME]"}
	for _, k := range topLevelKeys {
		add(cmp.Or(titles[k.name], k.name), k.help)
	}
	for _, k := range commonKeys {
		add(k.name, k.help+" In [defaults], a group or a host.")
	}
	for _, k := range hostKeys {
		add(k.name, k.help+" In a host.")
	}
	add("PROGRAM", "Names and addresses that certificates for this program may have: "+strings.Join(program.BuiltInNames(), ", ")+
		", or any other that the host describes. omen-agent programs lists them there. In a host.")
}
