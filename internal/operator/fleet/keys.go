// SPDX-License-Identifier: Apache-2.0

package fleet

import (
	"cmp"
	"slices"
	"strings"

	"funlab.casa/omen/internal/shared/keylimestate"
	"funlab.casa/omen/internal/shared/loginkey"
	"funlab.casa/omen/internal/shared/program"
	"funlab.casa/omen/internal/signedboot"
)

// keySpec describes a key of the fleet file. The parser, the JSON schema and the reference use the
// same lists of keys. The help text is Markdown, and may end in "Required." or in a sentence that
// begins with "Default:".
type keySpec struct {
	name   string
	help   string
	schema map[string]any // JSON schema of the value
}

var (
	stringSchema     = map[string]any{"type": "string"}
	stringListSchema = map[string]any{"anyOf": []any{stringSchema, map[string]any{"type": "array", "items": stringSchema, "minItems": 1}}}
	boolSchema       = map[string]any{"type": "boolean"}
	durationSchema   = map[string]any{"type": "string", "pattern": "^([0-9]+ ?(h|m|s|d|w|min|(minute|hour|day|week)s?) ?)+$"}
	// serviceSchema allows a list of names, or a table, which has the keys of agent.toml.
	serviceSchema = map[string]any{"anyOf": []any{stringListSchema, tableSchema}}
	tableSchema   = map[string]any{"type": "object"}
)

var topLevelKeys = []keySpec{
	{"server", "The address at which hosts reach OpenBao, as `https://host:port`, or a list of such addresses. Required.", stringListSchema},
	{"namespace", "The OpenBao namespace of the fleet, such as `staging`, or `\"\"` for the root namespace. Omen refuses a different `BAO_NAMESPACE`. Default: `BAO_NAMESPACE`.", stringSchema},
	{"shared", "DNS names and IP addresses that several hosts may have in their certificates, such as `www.example.test` behind a load balancer.", stringListSchema},
	{"defaults", "Settings for all hosts.", tableSchema},
	{"group", "Settings for the hosts in a group, with one table per group.", tableSchema},
	{"profile", "Custom profiles, with one table per profile. They have the keys of a profile file.", tableSchema},
	{"host", "The hosts, with one table per host. A host's name has 1 to 63 characters from `a-z`, `0-9` and `-`. If you write a DNS name in quotes, its first label is the name.", tableSchema},
}

// commonKeys lists the keys that are valid in the defaults, in a group and in a host.
var commonKeys = []keySpec{
	{"ssh_user", "The user for SSH, which is root or a user with passwordless sudo. Default: the `User` in your SSH configuration, or root.", stringSchema},
	{"boot", "Which boots OpenBao refuses. `monitor` refuses none. `signed` requires Secure Boot, and refuses a new signer or kernel option. " +
		"`enforce` refuses any change of the boot measurements. Default: unchanged (new hosts are not refused).",
		map[string]any{"enum": []any{bootMonitor, string(BootWatch), string(BootSigned), string(BootEnforce)}}},
	{"boot_signers", "Up to 64 further signers that `boot = \"signed\"` accepts. Each is `sha256-` followed by the hash of a DER certificate.",
		patternListSchema(signedboot.SignerPattern)},
	{"boot_options", "Up to 64 kernel options that may change under `boot = \"signed\"`, such as `hugepages=*`. `*` matches any ASCII text without spaces and quotes.",
		patternListSchema(signedboot.OptionPattern)},
	{"ttl", "The lifetime of certificates, from `5m` to `90d`. A `ttl` in a host's agent.toml can shorten it. Default: `24h`.",
		durationSchema},
	{"trust", "`true` adds the fleet's root to the system trust store, and `false` removes it. A root without a domain limit needs `\"any name\"`. " +
		"Not every program uses that store. Default: unchanged.",
		map[string]any{"enum": []any{true, false, trustAnyName}}},
	{"secrets", "The names of up to 32 secrets that the host gets as files. Each value comes from `kv/hosts/HOST/NAME`, or else from `kv/shared/NAME`.",
		map[string]any{"anyOf": []any{stringSchema, map[string]any{"type": "array", "items": stringSchema}}}},
	{"attest", "Configures the host's Keylime agent and adds it to the verifier. Give the name of a runtime policy in the verifier, or `true` or `false`. " +
		"With `true`, a new Keylime agent gets no runtime policy, and one that you added by hand keeps its policy.",
		map[string]any{"anyOf": []any{boolSchema, map[string]any{"type": "string", "pattern": keylimestate.PolicyNamePattern}}}},
	{"attest_programs", "With `true`, a program is a violation unless it is in a signed apt package, or in the policy that `attest` names, or else in `omen-local`. " +
		"The check starts after a reboot. It applies only to hosts with `attest`, and needs pull mode and apt. Default: `false`, so removing the key ends the check.", boolSchema},
	{"require_attestation", "Takes a host's secrets, and all certificates but Keylime's, while Keylime does not attest it. `true` allows two hours without attestation. " +
		"A duration of up to `90d` sets another limit. It applies only to hosts with `attest`. Default: unchanged (off for a new host).",
		map[string]any{"anyOf": []any{boolSchema, durationSchema}}},
	{"login_key", "`false` turns off the key that lets only root log in as the host. With `true`, Omen reads the key over SSH before the host gets anything. " +
		"For a host without SSH, set the value from `omen-agent identity --login-key` in its table instead. Default: the host's first login records the key.",
		map[string]any{"anyOf": []any{boolSchema, map[string]any{"type": "string", "pattern": loginkey.PublicPattern}}}},
	{"agent_version", "The version of a Keylime agent whose executable Omen cannot examine, such as `\"0.2.10\"`. It applies only to hosts with `agent`. Default: detected.",
		map[string]any{"type": "string", "pattern": program.AgentVersionPattern}},
}

// hostKeys lists the keys that are valid only in a host.
var hostKeys = []keySpec{
	{"group", "The group whose settings the host inherits. A host has at most one group.", stringSchema},
	{"address", "The DNS name or IP address of the host. Omen uses it for SSH, and adds it to the host's Keylime server certificates.", stringSchema},
	{"was", "The previous name of the host. `omen apply` renames the host, after which you can remove this key.", stringSchema},
	{"auto_quarantine", "`true` lets this host quarantine the other hosts when they fail Keylime's attestation. Set it on a host with `tenant`. Default: unchanged.", boolSchema},
	{"quarantine", "Another name for `auto_quarantine`. Default: unchanged.", boolSchema},
	{"push_agent", "`true` if the host runs Keylime's push model agent, which needs the fleet's root but no certificate. Default: `false`.", boolSchema},
	{"ssh", "The SSH destination, as `[user@]host[:port]`. The host may be an alias from your SSH configuration. " +
		"With `false`, Omen never connects to the host. Default: `address`, or the host's name.",
		map[string]any{"anyOf": []any{stringSchema, boolSchema}}},
	{"tpm", "The host's TPM ID, as printed by `omen-agent identity`. With this key, Omen enrols the host without SSH. " +
		"For a TPM without an EK certificate, write `uncertified:` before the ID. Nothing then proves that the key is in a TPM. Default: read over SSH.",
		map[string]any{"type": "string", "pattern": "^(uncertified:)?([Ss][Hh][Aa]256-)?[0-9a-fA-F]{64}$"}},
}

// settingKeys returns all keys of a host except the program names.
func settingKeys() []keySpec { return slices.Concat(hostKeys, commonKeys) }

// allHostKeys returns all known keys of a host, including the names of the built-in profiles.
func allHostKeys() []keySpec {
	keys := settingKeys()
	for _, name := range program.BuiltInNames() {
		keys = append(keys, keySpec{name, "The DNS names and IP addresses in this host's certificate for " + name + ".", serviceSchema})
	}
	return keys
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
	titles := map[string]string{"defaults": "[defaults]", "group": "[group.NAME]", "host": "[host.NAME]", "profile": "[profile.NAME]"}
	plainText := strings.NewReplacer("`", "").Replace
	for _, k := range topLevelKeys {
		add(cmp.Or(titles[k.name], k.name), plainText(k.help))
	}
	for _, k := range commonKeys {
		add(k.name, plainText(k.help)+" Valid in [defaults], a group or a host.")
	}
	for _, k := range hostKeys {
		add(k.name, plainText(k.help)+" Valid only in a host.")
	}
	add("PROFILE", "The DNS names and IP addresses in the host's certificate for this profile. The built-in profiles are "+
		strings.Join(program.BuiltInNames(), ", ")+". A host can also have custom profiles. In a name, {host} stands for the host's name. "+
		"As a table, it has names, ttl, and the keys of a certificate in agent.toml(5). Valid in [defaults], a group or a host.")
	add("alarm, metrics, seal, secret.NAME", "Tables with the same keys as in agent.toml(5). Valid in [defaults], a group or a host.")
}
