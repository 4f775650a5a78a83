// SPDX-License-Identifier: Apache-2.0

package fleet

import (
	"maps"
	"slices"

	"funlab.casa/omen/internal/util/lists"
)

// Schema returns the JSON schema (draft 7) of a fleet file, for use in editors. It is generated
// from the same key lists that the parser uses.
func Schema() map[string]any {
	top := propertySchemas(topLevelKeys)
	top["defaults"] = objectSchema(commonKeys, "defaults")
	top["group"] = namedTablesSchema(objectSchema(commonKeys, "group"), nil)
	host := objectSchema(allHostKeys(), "host")
	host["propertyNames"] = map[string]any{"pattern": "^[a-z][a-z0-9_-]*$"}
	top["host"] = namedTablesSchema(host, map[string]any{"pattern": "^[a-z0-9]([a-z0-9-]{0,61}[a-z0-9])?(\\.[a-z0-9.-]+)?$"})
	return map[string]any{
		"$schema": "http://json-schema.org/draft-07/schema#", "title": "Fleet file of omen",
		"type": "object", "properties": top, "required": []any{"server"}, "additionalProperties": false,
	}
}

func objectSchema(keys []keySpec, name string) map[string]any {
	var misplaced []any
	for _, key := range lists.Subtract(keyNames(hostKeys), keyNames(keys)...) {
		misplaced = append(misplaced, key)
	}
	schema := map[string]any{"type": "object", "description": topLevelHelp(name), "properties": propertySchemas(keys), "additionalProperties": serviceSchema}
	if misplaced != nil {
		schema["propertyNames"] = map[string]any{"not": map[string]any{"enum": misplaced}}
	}
	return schema
}

// namedTablesSchema returns the schema of a table whose keys the operator chooses and whose values
// match item. If nameSchema is not nil, the keys must match it.
func namedTablesSchema(item, nameSchema map[string]any) map[string]any {
	schema := map[string]any{"type": "object", "description": item["description"], "additionalProperties": item}
	if nameSchema != nil {
		schema["propertyNames"] = nameSchema
	}
	return schema
}

func propertySchemas(keys []keySpec) map[string]any {
	schemas := make(map[string]any, len(keys))
	for _, k := range keys {
		schema := map[string]any{"description": k.help}
		maps.Copy(schema, k.schema)
		schemas[k.name] = schema
	}
	return schemas
}

func topLevelHelp(name string) string {
	return topLevelKeys[slices.Index(keyNames(topLevelKeys), name)].help
}

// patternListSchema returns the schema of one string, or of a list of strings, that match pattern.
func patternListSchema(pattern string) map[string]any {
	item := map[string]any{"type": "string", "pattern": pattern}
	return map[string]any{"anyOf": []any{item, map[string]any{"type": "array", "items": item}}}
}
