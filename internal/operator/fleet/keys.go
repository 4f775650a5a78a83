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

// key is one that a table of the file can have. Parser and schema go by the same lists.
type key struct {
	name string
	help string
	form map[string]any // in JSON schema
}

var (
	textForm  = map[string]any{"type": "string"}
	textsForm = map[string]any{"anyOf": []any{textForm, map[string]any{"type": "array", "items": textForm, "minItems": 1}}}
	boolForm  = map[string]any{"type": "boolean"}
	tableForm = map[string]any{"type": "object"}
)

var topKeys = []key{
	{"server", "Address at which hosts reach OpenBao, https://host:port, or a list of them.", textsForm},
	{"shared", "Names that several hosts may have, such as www.example.test behind a load balancer.", textsForm},
	{"defaults", "Defaults for all hosts.", tableForm},
	{"group", "Settings for the hosts of a group, by its name.", tableForm},
	{"host", "The hosts, by name: 1 to 63 characters of a-z, 0-9 and -.", tableForm},
}

// commonKeys are what defaults, groups and hosts can say.
var commonKeys = []key{
	{"ssh_user", "User for ssh: root, or a user with passwordless sudo. Default: the User of ssh's configuration, else root.", textForm},
	{"boot", "What to do if a host boots another state than before: watch records it, enforce refuses the host.",
		map[string]any{"enum": []any{string(BootWatch), string(BootEnforce)}}},
	{"ttl", "Lifetime of certificates, 5m to 2160h. Default: 24h. A ttl in the agent.toml of a host can shorten it.", map[string]any{"type": "string", "pattern": "^([0-9]+(h|m|s|d))+$"}},
	{"trust", "true adds the fleet's root to the system's trust store, false removes it. A root without name limits needs \"any name\". " +
		"Running programs, browsers, Node.js and Python's certifi do not see the root. Java and Erlang ignore its name limits, and Mbed TLS cannot load a root that has any.",
		map[string]any{"enum": []any{true, false, anyName}}},
	{"secrets", "Names of the secrets that the host gets as files, from kv/hosts/HOST/NAME or else kv/shared/NAME.",
		map[string]any{"anyOf": []any{textForm, map[string]any{"type": "array", "items": textForm}}}},
	{"attest", "Name of a runtime policy that is stored in Keylime's verifier. Omen configures the host's Keylime agent, and adds it to the verifier with that policy. " +
		"true checks TPM quotes only, and false turns this off. It applies only to hosts with agent or push_agent.",
		map[string]any{"anyOf": []any{boolForm, map[string]any{"type": "string", "pattern": keylimestate.PolicyPattern}}}},
	{"agent_version", "Version of a Keylime agent that no package owns, such as 0.2.9. It applies only to hosts with agent.",
		map[string]any{"type": "string", "pattern": program.AgentVersionPattern}},
}

// hostKeys are a host's alone.
var hostKeys = []key{
	{"group", "Group of the host.", textForm},
	{"address", "Name or address of the host, for ssh and for certificates of Keylime's servers.", textForm},
	{"was", "Earlier name of the host. omen apply renames it; afterwards the line can go.", textForm},
	{"quarantine", "true has this host, which needs tenant, quarantine those that fail Keylime's attestation.", boolForm},
	{"push_agent", "true if the host runs Keylime's push model agent, which needs the fleet's root but no certificate.", boolForm},
	{"ssh", "Address for ssh, if it differs: [user@]host[:port].", textForm},
	{"tpm", "TPM ID of the host, sha256- followed by 64 hex digits. With it, the host is enrolled without ssh. " +
		"To admit a TPM that has no EK certificate, write uncertified: before the ID. Nothing then proves that the key is in a TPM.",
		map[string]any{"type": "string", "pattern": "^(uncertified:)?([Ss][Hh][Aa]256-)?[0-9a-fA-F]{64}$"}},
}

// settings are the keys of a host that are no programs.
func settings() []key { return slices.Concat(hostKeys, commonKeys) }

// allHostKeys are the keys of a host that are known, the words of programs among them.
func allHostKeys() []key {
	all := settings()
	for _, word := range program.Words() {
		all = append(all, key{word, "Names and addresses that certificates for " + word + " may have.", textsForm})
	}
	return all
}

// wordsOf returns the keys of a host that are programs. It refuses those that misspell a known
// key, and those that cannot name a program.
func (r *reader) wordsOf(own map[string]value) (words []string) {
	known := namesOf(allHostKeys())
	for _, name := range Minus(slices.Collect(maps.Keys(own)), namesOf(settings())...) {
		_, can := program.Find(name)
		switch meant := program.Meant(name, known); {
		case meant != "" && !program.IsBuiltIn(name):
			r.add(own[name].line(), "did you mean "+meant+"?", "unknown key %q", name)
		case !can || slices.Contains(namesOf(topKeys), name) || program.IsExtra(name):
			r.add(own[name].line(), near(name, known), "unknown key %q", name)
		default:
			words = append(words, name)
		}
	}
	return program.Sorted(words)
}

func namesOf(keys []key) []string {
	names := make([]string, len(keys))
	for i, k := range keys {
		names[i] = k.name
	}
	return names
}

// Describe passes each key of a fleet file to add, with its text for the manual page.
func Describe(add func(key, text string)) {
	titles := map[string]string{"defaults": "[defaults]", "group": "[group.NAME]", "host": "[host.NAME]"}
	for _, k := range topKeys {
		add(cmp.Or(titles[k.name], k.name), k.help)
	}
	for _, k := range commonKeys {
		add(k.name, k.help+" In [defaults], a group or a host.")
	}
	for _, k := range hostKeys {
		add(k.name, k.help+" In a host.")
	}
	add("PROGRAM", "Names and addresses that certificates for this program may have: "+strings.Join(program.Words(), ", ")+
		", or any other that the host describes. omen-agent programs lists them there. In a host.")
}
