// SPDX-License-Identifier: Apache-2.0

package fleet

import (
	"encoding/json"
	"slices"
	"strings"
	"testing"

	"github.com/BurntSushi/toml"
	"github.com/santhosh-tekuri/jsonschema/v6"

	"funlab.casa/omen/internal/testutil/must"
)

func compileSchema(t *testing.T) *jsonschema.Schema {
	t.Helper()
	text, err := json.Marshal(Schema())
	must.OK(t, err)
	document, err := jsonschema.UnmarshalJSON(strings.NewReader(string(text)))
	must.OK(t, err)
	c := jsonschema.NewCompiler()
	must.OK(t, c.AddResource("fleet.json", document))
	compiled, err := c.Compile("fleet.json")
	must.OK(t, err)
	return compiled
}

// validateWithSchema validates a fleet file against the JSON schema, as an editor would.
func validateWithSchema(t *testing.T, s *jsonschema.Schema, text string) error {
	t.Helper()
	var tables map[string]any
	if _, err := toml.Decode(text, &tables); err != nil {
		t.Fatal(err)
	}
	asJSON, err := json.Marshal(tables)
	must.OK(t, err)
	document, err := jsonschema.UnmarshalJSON(strings.NewReader(string(asJSON)))
	must.OK(t, err)
	return s.Validate(document)
}

// TestSchemaAgreesWithParser checks that the schema and the parser accept and reject the same
// files. It leaves out conflicts between two hosts, which the schema does not detect.
func TestSchemaAgreesWithParser(t *testing.T) {
	s := compileSchema(t)
	for _, text := range []string{fullExampleFile, serverLine, serverLine + "[host.a]\nboot = \"watch\"\nttl = \"24h\"\nshop = [\"a.test\"]\n"} {
		mustParse(t, text)
		if err := validateWithSchema(t, s, text); err != nil {
			t.Errorf("%v in\n%s", err, text)
		}
	}
	for _, text := range []string{
		"", "server = 1\n", serverLine + "hosts = 1\n", serverLine + "[defaults]\naddress = \"10.0.0.1\"\n", serverLine + "[host.\"a b\"]\n",
		serverLine + "[host.a]\nMy-Shop = [\"a.test\"]\n", serverLine + "[host.a]\nnginx = []\n", serverLine + "[host.a]\nnginx = [1]\n",
		serverLine + "[host.a]\nboot = \"always\"\n", serverLine + "[host.a]\ntpm = \"sha256-aa\"\n", serverLine + "[group.a]\nttl = \"soon\"\n",
	} {
		if _, err := Parse("f", []byte(text)); err == nil {
			t.Errorf("the parser accepts\n%s", text)
		}
		if validateWithSchema(t, s, text) == nil {
			t.Errorf("the schema accepts\n%s", text)
		}
	}
}

// TestKeySpecs checks that no key is listed twice, and that every key has a
// schema and a help text for editors.
func TestKeySpecs(t *testing.T) {
	for _, keys := range [][]keySpec{topLevelKeys, commonKeys, allHostKeys()} {
		names := keyNames(keys)
		slices.Sort(names)
		if len(slices.Compact(names)) != len(keys) {
			t.Errorf("a key is listed twice in %v", keyNames(keys))
		}
		for _, k := range keys {
			if !strings.HasSuffix(k.help, ".") || len(k.schema) == 0 {
				t.Errorf("%s: help %q, form %v", k.name, k.help, k.schema)
			}
		}
	}
}
