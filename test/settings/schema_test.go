// SPDX-License-Identifier: Apache-2.0

package settings

import (
	"maps"
	"slices"
	"testing"

	"funlab.casa/omen/internal/operator/fleet"
	"funlab.casa/omen/internal/util/lists"
)

// schemaKeys returns the path of each value that a JSON schema allows, such as host.*.ttl. An
// asterisk stands for a name that the operator chooses.
func schemaKeys(path string, schema map[string]any) []string {
	if schema["type"] != "object" {
		return []string{path}
	}
	if path != "" {
		path += "."
	}
	var keys []string
	properties, _ := schema["properties"].(map[string]any)
	for name, property := range properties {
		keys = append(keys, schemaKeys(path+name, property.(map[string]any))...)
	}
	if other, ok := schema["additionalProperties"].(map[string]any); ok {
		keys = append(keys, schemaKeys(path+"*", other)...)
	}
	return keys
}

func TestEveryKeyHasATest(t *testing.T) {
	keys := schemaKeys("", fleet.Schema())
	covered := slices.Sorted(maps.Keys(testsByKey()))
	for _, key := range lists.Subtract(keys, covered...) {
		t.Errorf("no test shows that %s has an effect: add it to testsByKey", key)
	}
	for _, key := range lists.Subtract(covered, keys...) {
		t.Errorf("testsByKey has %s, but the schema does not", key)
	}
}
