// SPDX-License-Identifier: Apache-2.0

package fleet

import (
	"maps"
	"slices"
)

// Schema is the form of a fleet file as editors read it (JSON schema, draft 7), from the
// lists that the parser goes by.
func Schema() map[string]any {
	top := properties(topKeys)
	top["defaults"] = object(commonKeys, "defaults")
	top["group"] = tables(object(commonKeys, "group"), nil)
	host := object(allHostKeys(), "host")
	host["additionalProperties"] = textsForm // other programs
	host["propertyNames"] = map[string]any{"pattern": "^[a-z][a-z0-9_-]*$"}
	top["host"] = tables(host, map[string]any{"pattern": "^[a-z0-9]([a-z0-9-]{0,61}[a-z0-9])?$"})
	return map[string]any{
		"$schema": "http://json-schema.org/draft-07/schema#", "title": "Fleet file of omen",
		"type": "object", "properties": top, "required": []any{"server"}, "additionalProperties": false,
	}
}

func object(keys []key, name string) map[string]any {
	return map[string]any{"type": "object", "description": helpOf(name), "properties": properties(keys), "additionalProperties": false}
}

// tables is a table of tables, whose names the operator chooses.
func tables(each, names map[string]any) map[string]any {
	form := map[string]any{"type": "object", "description": each["description"], "additionalProperties": each}
	if names != nil {
		form["propertyNames"] = names
	}
	return form
}

func properties(keys []key) map[string]any {
	all := make(map[string]any, len(keys))
	for _, k := range keys {
		form := map[string]any{"description": k.help}
		maps.Copy(form, k.form)
		all[k.name] = form
	}
	return all
}

func helpOf(name string) string { return topKeys[slices.Index(namesOf(topKeys), name)].help }
