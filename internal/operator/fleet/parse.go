// SPDX-License-Identifier: Apache-2.0

package fleet

import (
	"errors"
	"maps"
	"slices"
	"strings"

	"github.com/BurntSushi/toml"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/internal/util/pemutil"
)

// MaxSize is how long a fleet file can be: about 8,000 hosts.
const MaxSize = 1 << 20

// Parse reads the fleet file that errors call by this name. Every error is an *Error.
func Parse(file string, text []byte) (*Fleet, error) {
	r := &reader{fleet: &Fleet{File: file}}
	if len(text) > MaxSize {
		r.add(0, "split the fleet into several files", "longer than %d bytes", MaxSize)
	} else if r.depth(string(text)); len(r.faults) == 0 {
		r.decode(string(pemutil.Unmarked(text)))
	}
	if len(r.faults) == 0 {
		r.together()
		r.checkAttestation()
	}
	if err := r.err(file); err != nil {
		return nil, err
	}
	r.fleet.assignKeylimeSettings()
	return r.fleet, nil
}

func (r *reader) decode(text string) {
	top := map[string]toml.Primitive{}
	meta, err := toml.Decode(text, &top)
	switch at, placed := errors.AsType[toml.ParseError](err); {
	case placed:
		r.add(at.Position.Line, "correct this line; the format is TOML", "%s", strings.TrimSuffix(at.Message, "."))
	case err != nil:
		r.add(0, "the format is TOML", "%v", err)
	default:
		r.document(valuesOf(&meta, top))
	}
}

// reader fills a fleet and collects what is wrong.
type reader struct {
	faults
	fleet  *Fleet
	groups map[string]value
}

func (r *reader) document(table map[string]value) {
	r.known(table, topKeys)
	r.fleet.servers = table["server"]
	r.fleet.Servers = r.server(table)
	r.fleet.Shared = r.names(table, "shared")
	defaults := r.tableOf(table, "defaults")
	r.common(defaults)
	r.groups = r.tableOf(table, "group")
	for name := range r.groups {
		r.common(r.tableOf(r.groups, name))
	}
	hosts := r.tableOf(table, "host")
	for _, name := range slices.Sorted(maps.Keys(hosts)) {
		r.fleet.Hosts = append(r.fleet.Hosts, r.host(name, hosts[name], defaults))
	}
}

// common checks the defaults or a group, even if no host uses them.
func (r *reader) common(table map[string]value) {
	r.known(table, commonKeys)
	r.set(new(Host), table, namesOf(commonKeys)...)
}

// known refuses a key that is none, by the nearest that is.
func (r *reader) known(table map[string]value, keys []key) {
	for name, v := range table {
		if !slices.ContainsFunc(keys, func(k key) bool { return k.name == name }) {
			r.add(v.line(), near(name, namesOf(keys)), "unknown key %q", name)
		}
	}
}

// tableOf is the table of that name; none is an empty one.
func (r *reader) tableOf(outer map[string]value, name string) map[string]value {
	v, there := outer[name]
	if !there {
		return nil
	}
	table, ok := v.table()
	if !ok {
		r.add(v.line(), "use a table: ["+name+"]", "%s is not a table", name)
	}
	return table
}

func (r *reader) server(table map[string]value) []string {
	v, there := table["server"]
	if !there {
		r.add(1, "add server = \"https://…\", the address at which hosts reach OpenBao", "server is missing")
		return nil
	}
	addresses, ok := v.texts()
	if !ok || len(addresses) == 0 {
		r.add(v.line(), "use \"https://host:port\", or a list of them", "server is not an address")
	}
	for i, address := range addresses {
		plain, err := Address(address)
		if err != nil {
			r.add(v.line(), "use https://host:port", "server %q: %v", address, err)
		}
		addresses[i] = plain
	}
	return addresses
}

// Address is an address of OpenBao in the spelling by which two are compared: in lower
// case, and with its port.
func Address(address string) (string, error) {
	const mount = "auth/tpm" // any will do to judge an address
	audience, err := attest.Audience(address, "", mount)
	return strings.TrimSuffix(audience, "||"+mount), err
}
