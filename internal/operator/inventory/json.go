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

// readJSON parses a host list in JSON, with one object per host. It accepts a top-level array, an
// array inside a wrapper object, an object keyed by host name, one object per line, and the output
// of "ansible-inventory --list".
func readJSON(text string) (*sheet, *fleet.ValidationError) {
	d := json.NewDecoder(strings.NewReader(text))
	d.UseNumber()
	var values []any
	for {
		var value any
		err := d.Decode(&value)
		if errors.Is(err, io.EOF) {
			break
		}
		if err != nil {
			return nil, jsonError(text, int(d.InputOffset()), err)
		}
		values = append(values, value)
	}
	objects, total := joinPages(values)
	s := newSheet(objects)
	if total > int64(len(objects)) {
		s.omissions = []fleet.ValidationError{{Message: fmt.Sprintf("the file has only %d of %d machines", len(objects), total), Hint: "put all pages of the export into the file, one after the other"}}
	}
	if countKnownColumns(s.headers) == 0 {
		return nil, &fleet.ValidationError{Message: "not a list of machines", Hint: "use a format such as [{\"host\": " +
			"\"web3.example.test\", \"address\": \"10.0.0.3\", \"program\": \"nginx\"}]"}
	}
	return s, nil
}

// ansibleHint is the hint for inventories in INI or YAML format, which only Ansible can read.
const ansibleHint = `convert an Ansible inventory with "ansible-inventory -i FILE --list"`

func jsonError(text string, offset int, err error) *fleet.ValidationError {
	if syntaxErr, ok := errors.AsType[*json.SyntaxError](err); ok {
		offset = int(syntaxErr.Offset)
	}
	return &fleet.ValidationError{Line: 1 + strings.Count(text[:min(offset, len(text))], "\n"), Message: "invalid JSON: " + err.Error(), Hint: ansibleHint}
}

// hostObject is the JSON object that describes one host.
type hostObject = map[string]any

// hostListKeys are the keys under which common export formats store their hosts.
var hostListKeys = []string{"hosts", "machines", "servers", "nodes", "computers", "devices", "results", "items", "data", "value"}

func findHostObjects(value any) []hostObject {
	switch v := value.(type) {
	case []any:
		return objectsFromList(v)
	case map[string]any:
		if meta, ok := v["_meta"].(map[string]any); ok {
			return objectsFromAnsible(v, meta)
		}
		for _, key := range hostListKeys {
			if list, ok := v[key].([]any); ok {
				return objectsFromList(list)
			}
			if byName, ok := v[key].(map[string]any); ok {
				return objectsFromMap(byName)
			}
		}
		return objectsFromMap(v)
	}
	return nil
}

func objectsFromList(list []any) []hostObject {
	var objects []hostObject
	for _, item := range list {
		fields, ok := item.(map[string]any)
		if !ok { // the item is only a host name
			fields = hostObject{string(hostColumn): item}
		}
		objects = append(objects, fields)
	}
	return objects
}

// unwrapKubernetesResource flattens a Kubernetes resource, such as an Elemental MachineInventory,
// to its spec and name. It returns any other object unchanged.
func unwrapKubernetesResource(object hostObject) hostObject {
	metadata, hasMetadata := object["metadata"].(map[string]any)
	spec, hasSpec := object["spec"].(map[string]any)
	if !hasMetadata || !hasSpec {
		return object
	}
	object = maps.Clone(spec)
	object[string(hostColumn)] = metadata["name"]
	return object
}

// objectsFromMap converts an object keyed by host name to a list of hosts. If any value is not an
// object, it treats the whole object as a single host.
func objectsFromMap(object map[string]any) []hostObject {
	var objects []hostObject
	for _, name := range slices.Sorted(maps.Keys(object)) {
		fields, ok := object[name].(map[string]any)
		if !ok {
			return []hostObject{object}
		}
		fields = maps.Clone(fields)
		fields["inventory_hostname"] = name
		objects = append(objects, fields)
	}
	return objects
}

// objectsFromAnsible converts the output of "ansible-inventory --list", which has variables per
// host and hosts per group. Membership in a group that is named after a program assigns that
// program to the host.
func objectsFromAnsible(top, meta map[string]any) []hostObject {
	allVars, _ := meta["hostvars"].(map[string]any)
	groups := map[string][]any{}
	for name := range allVars {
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
	var objects []hostObject
	for _, name := range slices.Sorted(maps.Keys(groups)) {
		fields := hostObject{"inventory_hostname": name, "groups": groups[name]}
		hostVars, _ := allVars[name].(map[string]any)
		for _, key := range slices.Sorted(maps.Keys(hostVars)) {
			if strings.HasPrefix(key, "ansible_") { // other variables belong to playbooks
				fields[key] = inventoryHostnameTemplate.ReplaceAllLiteralString(firstValue(flattenToStrings(hostVars[key])), name)
			}
		}
		objects = append(objects, fields)
	}
	return objects
}

// newSheet converts host objects to a sheet. Only recognized keys become columns. Each host may have keys of
// its own, such as Ansible's facts, so a column for every key would need memory for hosts times keys.
func newSheet(objects []hostObject) *sheet {
	headers := map[string]bool{}
	for i, object := range objects {
		object = unwrapKubernetesResource(object)
		objects[i] = object
		for key := range object {
			headers[key] = true
		}
	}
	used, unused := selectHeaders(slices.Sorted(maps.Keys(headers)))
	s := &sheet{headers: used, notes: noteIgnoredColumns(unused)}
	for i, object := range objects {
		row := sheetRow{errorPrefix: fmt.Sprintf("machine %d: ", i+1), cells: make([][]string, len(s.headers))}
		for col, header := range s.headers {
			row.cells[col] = flattenToStrings(object[header])
		}
		s.rows = append(s.rows, row)
	}
	return s
}

// flattenToStrings returns the strings in a JSON value. From an object it takes only the
// identifying field, such as the address in {"id": 7, "address": "10.0.0.3/24"}.
func flattenToStrings(value any) []string {
	switch v := value.(type) {
	case []any:
		var result []string
		for _, item := range v {
			result = append(result, flattenToStrings(item)...)
		}
		return result
	case map[string]any:
		for _, key := range []string{"address", "name", "value", "__ansible_unsafe"} {
			if text, ok := v[key].(string); ok {
				return flattenToStrings(text)
			}
		}
		return nil
	case nil:
		return nil
	default:
		if text := strings.TrimSpace(fmt.Sprint(v)); !isPlaceholder(text) {
			return []string{text}
		}
		return nil
	}
}

// inventoryHostnameTemplate matches {{ inventory_hostname }}, the only Ansible template that can be
// evaluated from the inventory itself.
var inventoryHostnameTemplate = regexp.MustCompile(`\{\{\s*inventory_hostname\s*\}\}`)

// joinPages concatenates the hosts from the pages of a paginated API, such as NetBox's. It also
// returns the total count that the API reports. Input that is not paginated is accepted too: a
// single JSON value is read as a host list, and several values as one host each.
func joinPages(values []any) (objects []hostObject, total int64) {
	for _, value := range values {
		page, _ := value.(map[string]any)
		count, hasCount := page["count"].(json.Number)
		isPage := hasCount && page["results"] != nil
		if isPage {
			total, _ = count.Int64() // a non-integer count is ignored
		} else if len(values) > 1 {
			return objectsFromList(values), 0
		}
		objects = append(objects, findHostObjects(value)...)
	}
	return objects, total
}
