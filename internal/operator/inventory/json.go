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
		s.omissions = []fleet.Fault{{What: fmt.Sprintf("these are %d of %d machines", len(objects), total), Remedy: "put all pages into the file, one after the other"}}
	}
	if countKnownColumns(s.headers) == 0 {
		return nil, &fleet.Fault{What: "not a list of machines", Remedy: "use a form such as [{\"host\": " +
			"\"web3.example.test\", \"address\": \"10.0.0.3\", \"program\": \"nginx\"}]"}
	}
	return s, nil
}

// ansibleHint makes a list of what only Ansible reads, as INI and YAML.
const ansibleHint = "convert an Ansible inventory with ansible-inventory -i FILE --list"

func jsonError(text string, offset int, err error) *fleet.Fault {
	var syntaxErr *json.SyntaxError
	if errors.As(err, &syntaxErr) {
		offset = int(syntaxErr.Offset)
	}
	return &fleet.Fault{Line: 1 + strings.Count(text[:min(offset, len(text))], "\n"), What: "invalid JSON: " + err.Error(), Remedy: ansibleHint}
}

// hostObject is what JSON says of one, by its keys.
type hostObject = map[string]any

// hostListKeys are keys at which exports have their machines.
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
		if !ok { // its name alone
			fields = hostObject{string(hostColumn): item}
		}
		objects = append(objects, fields)
	}
	return objects
}

// unwrapKubernetesResource is what a resource of Kubernetes says of a machine, as a MachineInventory of
// Elemental does. Others are as they are.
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

// objectsFromMap is an object with a key for each machine, or one machine.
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

// objectsFromAnsible is what ansible-inventory --list prints: variables by machine, and machines by
// group. A group that is called as a program runs it.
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
			if strings.HasPrefix(key, "ansible_") { // others belong to playbooks
				fields[key] = inventoryHostnameTemplate.ReplaceAllLiteralString(firstValue(flattenToStrings(hostVars[key])), name)
			}
		}
		objects = append(objects, fields)
	}
	return objects
}

// newSheet gives machines the same columns.
func newSheet(objects []hostObject) *sheet {
	headers := map[string]bool{}
	for i, object := range objects {
		object = unwrapKubernetesResource(object)
		objects[i] = object
		for key := range object {
			headers[key] = true
		}
	}
	s := &sheet{headers: slices.Sorted(maps.Keys(headers))}
	for i, object := range objects {
		row := sheetRow{errorPrefix: fmt.Sprintf("machine %d: ", i+1), cells: make([][]string, len(s.headers))}
		for col, header := range s.headers {
			row.cells[col] = flattenToStrings(object[header])
		}
		s.rows = append(s.rows, row)
	}
	return s
}

// flattenToStrings are the texts of a value. Of an object the one that names it counts, as in
// {"id": 7, "address": "10.0.0.3/24"}.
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

// inventoryHostnameTemplate is the one template of Ansible whose value the inventory itself has.
var inventoryHostnameTemplate = regexp.MustCompile(`\{\{\s*inventory_hostname\s*\}\}`)

// joinPages joins the pages of an API such as NetBox's, and returns how many machines it has in all.
// Other values are one list, or one machine each.
func joinPages(values []any) (objects []hostObject, total int64) {
	for _, value := range values {
		page, _ := value.(map[string]any)
		count, hasCount := page["count"].(json.Number)
		if isPage := hasCount && page["results"] != nil; isPage {
			total, _ = count.Int64() // anything else is no count
		} else if len(values) > 1 {
			return objectsFromList(values), 0
		}
		objects = append(objects, findHostObjects(value)...)
	}
	return objects, total
}
