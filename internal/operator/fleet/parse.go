// SPDX-License-Identifier: Apache-2.0

package fleet

import (
	"errors"
	"maps"
	"slices"
	"strings"

	"github.com/BurntSushi/toml"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/internal/shared/config"
	"funlab.casa/omen/internal/shared/settings"
	"funlab.casa/omen/internal/util/safetoml"
)

// MaxSize is the maximum size of a fleet file in bytes, which leaves 400 bytes for each of 10,000 hosts.
const MaxSize = 4 << 20

// Parse parses and validates the content of a fleet file. The file name is used only in messages.
// Every error is an *[Error].
func Parse(file string, text []byte) (*Fleet, error) {
	p := parseText(file, text)
	if len(p.ErrorList) == 0 {
		p.checkUniqueness()
		p.checkWildcards()
		p.checkAttestation()
	}
	p.reportGivingUp()
	if err := p.Err(file); err != nil {
		return nil, err
	}
	p.fleet.assignKeylimeSettings()
	return p.fleet, nil
}

// parseText parses as much of a fleet file as it can, and collects the errors in the result.
func parseText(file string, text []byte) *parser {
	p := &parser{fleet: &Fleet{File: file}}
	if len(text) > MaxSize {
		p.Add(0, "split the fleet into several files", "the file is longer than %d bytes", MaxSize)
		return p
	}
	p.decode(string(config.NormalizeText(text)))
	return p
}

func (p *parser) decode(text string) {
	top := map[string]toml.Primitive{}
	meta, err := safetoml.DecodeShortValues(text, &top)
	limitErr, isLimitErr := errors.AsType[*safetoml.Error](err)
	parseErr, isParseErr := errors.AsType[toml.ParseError](err)
	switch {
	case isLimitErr:
		p.Add(limitErr.Line, limitErr.Hint, "%s", limitErr.Message)
	case isParseErr:
		p.Add(parseErr.Position.Line, "correct the TOML syntax on this line", "%s", strings.TrimSuffix(parseErr.Message, "."))
	case err != nil:
		p.Add(0, "the file must be valid TOML", "%v", err)
	default:
		p.parseDocument(wrapValues(&meta, top))
	}
}

// parser builds a Fleet from TOML values and collects validation errors.
type parser struct {
	ErrorList
	fleet  *Fleet
	groups map[string]value

	profiles      map[string]map[settings.Key]value // keys of each custom profile
	defaultsLayer *layer
	groupLayers   map[string]*layer
	validSettings map[string]bool // settings that have passed the checks; most hosts have the same
	inheritedSize int             // see maxInheritedSize
}

func (p *parser) parseDocument(table map[string]value) {
	p.rejectUnknownKeys(table, topLevelKeys)
	p.fleet.serverValue = table["server"]
	p.fleet.Servers = p.parseServers(table)
	p.fleet.Namespace = p.parseNamespace(table)
	p.fleet.Shared = p.parseNames(table, "shared", hostPlaceholder)
	slices.Sort(p.fleet.Shared)
	defaults := p.subtable(table, "defaults")
	p.validSettings = map[string]bool{}
	p.parseProfiles(p.subtable(table, "profile"))
	p.defaultsLayer = p.parseCommonTable(defaults)
	p.groupLayers = map[string]*layer{}
	p.groups = p.subtable(table, "group")
	for name := range p.groups {
		if p.hasGivenUp() {
			return
		}
		p.groupLayers[name] = p.parseCommonTable(p.subtable(p.groups, name))
	}
	hosts := p.subtable(table, "host")
	if len(hosts) > maxHosts {
		p.Add(0, "split the fleet into several files", "the file has more than %d hosts", maxHosts)
		return
	}
	for _, name := range slices.Sorted(maps.Keys(hosts)) {
		if p.hasGivenUp() {
			break
		}
		p.fleet.Hosts = append(p.fleet.Hosts, p.parseHost(name, hosts[name], defaults))
	}
	slices.SortStableFunc(p.fleet.Hosts, func(a, b *Host) int { return strings.Compare(a.Name, b.Name) })
}

// parseCommonTable validates the defaults or a group, even if no host uses them.
func (p *parser) parseCommonTable(table map[string]value) *layer {
	p.applySettings(new(Host), table, keyNames(commonKeys)...)
	l := p.parseLayer(table, false)
	l.size = sizeOfTable(table)
	p.checkKeysExist(l.settings)
	return l
}

// rejectUnknownKeys records an error for each key of table that is not in keys, and suggests the
// closest valid key.
func (p *parser) rejectUnknownKeys(table map[string]value, keys []keySpec) {
	for name, v := range table {
		if p.hasGivenUp() {
			return
		}
		if !slices.ContainsFunc(keys, func(k keySpec) bool { return k.name == name }) {
			p.Add(v.line(), suggestKey(name, keyNames(keys)), "unknown key %q", name)
		}
	}
}

// subtable returns the named table in parent, or nil if it does not exist.
func (p *parser) subtable(parent map[string]value, name string) map[string]value {
	v, found := parent[name]
	if !found {
		return nil
	}
	table, ok := v.asTable()
	if !ok {
		p.Add(v.line(), "write it as a table, ["+name+"]", "%s is not a table", name)
	}
	return table
}

func (p *parser) parseServers(table map[string]value) []string {
	v, found := table["server"]
	if !found {
		p.Add(1, "add server = \"https://…\", the address at which hosts reach OpenBao", "server is missing")
		return nil
	}
	addresses, ok := v.asStrings()
	if !ok || len(addresses) == 0 {
		p.Add(v.line(), "use \"https://host:port\", or a list of them", "server is not an address")
	}
	for i, address := range addresses {
		normalized, err := NormalizeServerAddress(address)
		if err != nil {
			p.Add(v.line(), "use https://host:port", "server %q: %v", address, err)
		}
		addresses[i] = normalized
	}
	return addresses
}

// NormalizeServerAddress returns an OpenBao address in a canonical format for comparison: in lower
// case and with an explicit port.
func NormalizeServerAddress(address string) (string, error) {
	const mount = "auth/tpm" // any mount works, since only the address is used
	audience, err := attest.Audience(address, "", mount)
	return strings.TrimSuffix(audience, "||"+mount), err
}
