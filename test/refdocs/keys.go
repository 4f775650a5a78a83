// SPDX-License-Identifier: Apache-2.0

package refdocs

import (
	"cmp"
	"fmt"
	"maps"
	"reflect"
	"regexp"
	"slices"
	"strings"
	"time"

	"funlab.casa/omen/internal/operator/fleet"
	"funlab.casa/omen/internal/shared/config"
	"funlab.casa/omen/internal/shared/program"
)

// A key is one row in a table of TOML keys. All fields except Name are Markdown.
type key struct{ Name, Type, Default, Meaning string }

// newKey returns the row for a key. The description may end in "Required." or in a sentence that
// begins with "Default:". Otherwise the row shows defaultValue.
func newKey(name, typeName, description, defaultValue string) (key, error) {
	if meaning, ok := strings.CutSuffix(description, " Required."); ok {
		return key{name, typeName, "required", meaning}, nil
	}
	meaning, documented, _ := strings.Cut(description, " Default: ")
	if meaning == "" {
		return key{}, errUndescribed("key", name)
	}
	return key{name, typeName, cmp.Or(strings.TrimSuffix(documented, "."), defaultValue), meaning}, nil
}

// sampleConfig has every table of agent.toml to which omen-agent applies defaults only if the table
// is present.
const sampleConfig = `
[[certificate]]
profile = "keylime-tenant"
[[sink]]
[[secret]]
[workload_api]
users = ["root"]
`

// missingConfigPath is a location for agent.toml that has no custom profiles next to it.
const missingConfigPath = "/nonexistent/agent.toml"

// agentKeys returns the keys of a table of agent.toml, such as "certificate.files". Their defaults
// are the values that omen-agent applies.
func (tree sourceTree) agentKeys(tablePath string) ([]key, error) {
	defaults, err := config.ParseDraft(missingConfigPath, []byte(sampleConfig))
	if err != nil {
		return nil, err
	}
	table := reflect.ValueOf(*defaults)
	for name := range strings.SplitSeq(tablePath, ".") {
		fields := reflect.VisibleFields(table.Type())
		i := slices.IndexFunc(fields, func(field reflect.StructField) bool { return field.Tag.Get("toml") == name })
		if i < 0 {
			return nil, fmt.Errorf("agent.toml has no table %s", tablePath)
		}
		table = table.FieldByIndex(fields[i].Index)
		if table.Kind() == reflect.Slice {
			table = table.Index(0)
		}
	}
	return tree.structKeys(table)
}

// customProfileKeys returns the top-level keys of a profile file.
func (tree sourceTree) customProfileKeys() ([]key, error) {
	return tree.structKeys(reflect.ValueOf(config.Program{}))
}

// commentSubject matches the start of a field's comment, such as "CAFile is ". The name of the
// field means nothing to a user.
var commentSubject = regexp.MustCompile(`^\w+ ((is|lists|names|holds) )?`)

// structKeys returns a key for each field of table, which is a struct of package config. It skips
// nested tables.
func (tree sourceTree) structKeys(table reflect.Value) ([]key, error) {
	comments, err := tree.fieldComments("internal/shared/config", table.Type().Name())
	if err != nil {
		return nil, err
	}
	var keys []key
	for _, field := range reflect.VisibleFields(table.Type()) {
		name := field.Tag.Get("toml")
		value := table.FieldByIndex(field.Index)
		if name == "" || name == "-" {
			continue
		}
		typeName, defaultValue := describeValue(value)
		if typeName == "table" {
			continue
		}
		description := commentSubject.ReplaceAllString(comments[field.Name], "")
		k, err := newKey(name, typeName, capitalize(description), defaultValue)
		if err != nil {
			return nil, err
		}
		keys = append(keys, k)
	}
	return keys, nil
}

// describeValue returns the TOML type of a field, and its value as Markdown.
func describeValue(field reflect.Value) (typeName, markdown string) {
	switch value := reflect.Indirect(field).Interface().(type) {
	case bool:
		return "boolean", fmt.Sprintf("`%t`", value)
	case config.Duration:
		return "duration", "`" + formatDuration(value.Duration) + "`"
	case []int:
		return "list of integers", strings.ReplaceAll(fmt.Sprintf("`%v`", value), " ", ", ")
	case string:
		if value == "" {
			return "string", "none"
		}
		return "string", "`" + value + "`"
	}
	if field.Kind() == reflect.Slice {
		return "list", "none"
	}
	return "table", ""
}

// formatDuration formats d in the largest unit that divides it, such as "24h" or "90s".
func formatDuration(d time.Duration) string {
	switch {
	case d%time.Hour == 0:
		return fmt.Sprintf("%dh", d/time.Hour)
	case d%time.Minute == 0:
		return fmt.Sprintf("%dm", d/time.Minute)
	}
	return fmt.Sprintf("%ds", d/time.Second)
}

// A schema is a node of a JSON schema.
type schema = map[string]any

// child returns the node at a path of keys below parent, or nil if there is no such node.
func child(parent schema, path ...string) schema {
	for _, name := range path {
		parent, _ = parent[name].(schema)
	}
	return parent
}

// fleetKeys returns keys of fleet.toml in alphabetical order. The scope is "top" for the top level,
// "common" for the keys that hosts can inherit, or "host" for the remaining keys of a host.
func fleetKeys(scope string) ([]key, error) {
	top := child(fleet.Schema(), "properties")
	common := child(top, "defaults", "properties")
	host := child(top, "host", "additionalProperties", "properties")
	maps.DeleteFunc(host, func(name string, _ any) bool { return common[name] != nil || program.IsBuiltIn(name) })
	properties := map[string]schema{"top": top, "common": common, "host": host}[scope]
	var keys []key
	for _, name := range slices.Sorted(maps.Keys(properties)) {
		property := child(properties, name)
		description, _ := property["description"].(string)
		k, err := newKey(name, schemaType(property), description, "none")
		if err != nil {
			return nil, err
		}
		keys = append(keys, k)
	}
	return keys, nil
}

// schemaType returns the TOML types that a schema accepts, such as "string or list".
func schemaType(property schema) string {
	var types []string
	alternatives, _ := property["anyOf"].([]any)
	for _, alternative := range alternatives {
		node, _ := alternative.(schema)
		types = append(types, schemaType(node))
	}
	values, _ := property["enum"].([]any)
	for _, value := range values {
		typeName, _ := describeValue(reflect.ValueOf(value))
		types = append(types, typeName)
	}
	if typeName, ok := property["type"].(string); ok {
		types = append(types, strings.NewReplacer("array", "list", "object", "table").Replace(typeName))
	}
	return strings.Join(slices.Compact(types), " or ")
}
