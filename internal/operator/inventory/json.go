// SPDX-License-Identifier: Apache-2.0

package inventory

import (
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"regexp"
	"slices"
	"strings"

	"funlab.casa/omen/internal/operator/fleet"
)

// readJSON reads a list of objects, one for each machine: alone, in an object beside
// something else, by the machines' names, one on each line, or as Ansible prints it.
func readJSON(text string) (*sheet, *fleet.Fault) {
	d := json.NewDecoder(strings.NewReader(text))
	d.UseNumber()
	var all []any
	for {
		var value any
		err := d.Decode(&value)
		if errors.Is(err, io.EOF) {
			break
		}
		if err != nil {
			return nil, badJSON(text, int(d.InputOffset()), err)
		}
		all = append(all, value)
	}
	machines, total := pages(all)
	s := sheetOf(machines)
	if total > int64(len(machines)) {
		s.gaps = []fleet.Fault{{What: fmt.Sprintf("these are %d of %d machines", len(machines), total), Remedy: "put all pages into the file, one after the other"}}
	}
	if knownIn(s.titles) == 0 {
		return nil, &fleet.Fault{What: "not a list of machines", Remedy: "use a form such as [{\"host\": " +
			"\"web3.example.test\", \"address\": \"10.0.0.3\", \"program\": \"nginx\"}]"}
	}
	return s, nil
}

// fromAnsible makes a list of what only Ansible reads, as INI and YAML.
const fromAnsible = "convert an Ansible inventory with ansible-inventory -i FILE --list"

func badJSON(text string, at int, err error) *fleet.Fault {
	var wrong *json.SyntaxError
	if errors.As(err, &wrong) {
		at = int(wrong.Offset)
	}
	return &fleet.Fault{Line: 1 + strings.Count(text[:min(at, len(text))], "\n"), What: "invalid JSON: " + err.Error(), Remedy: fromAnsible}
}

// machine is what JSON says of one, by its keys.
type machine = map[string]any

// lists are keys at which exports have their machines.
var lists = []string{"hosts", "machines", "servers", "nodes", "computers", "devices", "results", "items", "data", "value"}

func machinesIn(value any) []machine {
	switch v := value.(type) {
	case []any:
		return each(v)
	case map[string]any:
		if meta, ok := v["_meta"].(map[string]any); ok {
			return ansible(v, meta)
		}
		for _, key := range lists {
			if list, ok := v[key].([]any); ok {
				return each(list)
			}
			if named, ok := v[key].(map[string]any); ok {
				return byName(named)
			}
		}
		return byName(v)
	}
	return nil
}

func each(list []any) []machine {
	var all []machine
	for _, item := range list {
		fields, ok := item.(map[string]any)
		if !ok { // its name alone
			fields = machine{string(hostColumn): item}
		}
		all = append(all, fields)
	}
	return all
}

// unwrapped is what a resource of Kubernetes says of a machine, as a MachineInventory of
// Elemental does. Others are as they are.
func unwrapped(m machine) machine {
	metadata, named := m["metadata"].(map[string]any)
	spec, specified := m["spec"].(map[string]any)
	if !named || !specified {
		return m
	}
	m = maps.Clone(spec)
	m[string(hostColumn)] = metadata["name"]
	return m
}

// byName is an object with a key for each machine, or one machine.
func byName(object map[string]any) []machine {
	var all []machine
	for _, name := range slices.Sorted(maps.Keys(object)) {
		fields, ok := object[name].(map[string]any)
		if !ok {
			return []machine{object}
		}
		fields = maps.Clone(fields)
		fields["inventory_hostname"] = name
		all = append(all, fields)
	}
	return all
}

// ansible is what ansible-inventory --list prints: variables by machine, and machines by
// group. A group that is called as a program runs it.
func ansible(top, meta map[string]any) []machine {
	vars, _ := meta["hostvars"].(map[string]any)
	groups := map[string][]any{}
	for name := range vars {
		groups[name] = nil
	}
	for _, group := range slices.Sorted(maps.Keys(top)) {
		fields, _ := top[group].(map[string]any)
		members, _ := fields["hosts"].([]any)
		for _, member := range members {
			if name, ok := member.(string); ok {
				groups[name] = append(groups[name], group)
			}
		}
	}
	var all []machine
	for _, name := range slices.Sorted(maps.Keys(groups)) {
		fields := machine{"inventory_hostname": name, "groups": groups[name]}
		said, _ := vars[name].(map[string]any)
		for _, key := range slices.Sorted(maps.Keys(said)) {
			if strings.HasPrefix(key, "ansible_") { // others belong to playbooks
				fields[key] = ownName.ReplaceAllLiteralString(first(textsIn(said[key])), name)
			}
		}
		all = append(all, fields)
	}
	return all
}

// sheetOf gives machines the same columns.
func sheetOf(machines []machine) *sheet {
	titles := map[string]bool{}
	for i, m := range machines {
		m = unwrapped(m)
		machines[i] = m
		for key := range m {
			titles[key] = true
		}
	}
	s := &sheet{titles: slices.Sorted(maps.Keys(titles))}
	for i, m := range machines {
		w := row{place: fmt.Sprintf("machine %d: ", i+1), cells: make([][]string, len(s.titles))}
		for at, title := range s.titles {
			w.cells[at] = textsIn(m[title])
		}
		s.rows = append(s.rows, w)
	}
	return s
}

// textsIn are the texts of a value. Of an object the one that names it counts, as in
// {"id": 7, "address": "10.0.0.3/24"}.
func textsIn(value any) []string {
	switch v := value.(type) {
	case []any:
		var all []string
		for _, item := range v {
			all = append(all, textsIn(item)...)
		}
		return all
	case map[string]any:
		for _, key := range []string{"address", "name", "value", "__ansible_unsafe"} {
			if text, ok := v[key].(string); ok {
				return textsIn(text)
			}
		}
		return nil
	case nil:
		return nil
	default:
		if text := strings.TrimSpace(fmt.Sprint(v)); !isNothing(text) {
			return []string{text}
		}
		return nil
	}
}

// ownName is the one template of Ansible whose value the inventory itself has.
var ownName = regexp.MustCompile(`\{\{\s*inventory_hostname\s*\}\}`)

// pages joins the pages of an API such as NetBox's, and returns how many machines it has in all.
// Other values are one list, or one machine each.
func pages(values []any) (machines []machine, total int64) {
	for _, value := range values {
		page, _ := value.(map[string]any)
		count, counted := page["count"].(json.Number)
		if paged := counted && page["results"] != nil; paged {
			total, _ = count.Int64() // anything else is no count
		} else if len(values) > 1 {
			return each(values), 0
		}
		machines = append(machines, machinesIn(value)...)
	}
	return machines, total
}
