// SPDX-License-Identifier: Apache-2.0

package doclint

import (
	"encoding/json"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/BurntSushi/toml"
	"github.com/santhosh-tekuri/jsonschema/v6"

	"funlab.casa/omen/internal/operator/fleet"
	"funlab.casa/omen/internal/shared/config"
	"funlab.casa/omen/internal/testutil/must"
)

// A table is a decoded TOML table.
type table = map[string]any

// The kinds of file that a TOML example can belong to.
const (
	agentFile   = "agent.toml"
	fleetFile   = "fleet.toml"
	profileFile = "profile"
	foreignFile = "foreign" // a file of another program
)

// An example is a TOML block on a page. It is either a complete file or a fragment.
type example struct {
	text    string
	path    string // the file that the page names for the block, or ""
	content table
}

var (
	// tomlBlockPattern matches a TOML block, which may be indented in a list. It captures the HTML
	// comments before the block, and the block's text.
	tomlBlockPattern = regexp.MustCompile("(?m)((?:^ *<!--.*-->\n)*)^ *```toml\n((?s:.*?))^ *```")
	// fileDirectivePattern matches a comment that tells a page's test where to put a block. It
	// captures the file, and the header of the table that receives the block.
	fileDirectivePattern = regexp.MustCompile(`<!-- (?:write|append|prepend|insert) [\w-]+:(\S+)(?: (\[.*\]))? -->`)
	fileHeaderPattern    = regexp.MustCompile(`^# (\S+\.(?:toml|conf))\n`)
)

// pageExamples returns the TOML examples of a page.
func pageExamples(t *testing.T, page string) (examples []example) {
	t.Helper()
	for _, match := range tomlBlockPattern.FindAllStringSubmatch(readFile(t, page), -1) {
		e := example{text: match[2]}
		if header := fileHeaderPattern.FindStringSubmatch(e.text); header != nil {
			e.path = header[1]
		}
		if directive := fileDirectivePattern.FindStringSubmatch(match[1]); directive != nil {
			e.path = directive[1]
			if !strings.Contains(e.text, directive[2]) {
				e.text = directive[2] + "\n" + e.text
			}
		}
		e.content = decodeTOML(t, e.text)
		examples = append(examples, e)
	}
	return examples
}

func decodeTOML(t *testing.T, text string) (content table) {
	t.Helper()
	if _, err := toml.Decode(text, &content); err != nil {
		t.Fatalf("%v in\n%s", err, text)
	}
	return content
}

// kind returns the kind of file that the example belongs to. Unless the page names the file, the
// example's keys decide.
func (e example) kind() string {
	hasTable := func(names ...string) bool {
		return slices.ContainsFunc(names, func(name string) bool {
			switch e.content[name].(type) {
			case table, []table:
				return true
			}
			return false
		})
	}
	switch {
	case filepath.Base(e.path) == agentFile, filepath.Base(e.path) == fleetFile:
		return filepath.Base(e.path)
	case filepath.Base(filepath.Dir(e.path)) == config.ProfilesDir:
		return profileFile
	case e.path != "" && filepath.Ext(e.path) != ".toml", hasTable("agent"):
		return foreignFile
	case hasTable("files", "service"):
		return profileFile
	case hasTable("defaults", "group", "host", "profile"), !hasTable(slices.Collect(maps.Keys(e.content))...):
		return fleetFile
	}
	return agentFile
}

// TestTOMLExamplesAreValid checks every TOML block in the manual with the code that reads such a
// file.
func TestTOMLExamplesAreValid(t *testing.T) {
	counts := map[string]int{}
	for _, page := range manualPages(t) {
		t.Run(page, func(t *testing.T) {
			dir := t.TempDir() // holds the page's custom profiles
			for _, e := range pageExamples(t, page) {
				counts[e.kind()]++
				switch e.kind() {
				case agentFile:
					loadConfigInDir(t, dir, completeAgentConfig(t, e.content))
				case fleetFile:
					checkFleetExample(t, e)
				case profileFile:
					checkProfileExample(t, dir, e)
				}
			}
		})
	}
	if counts[agentFile] < 7 || counts[fleetFile] < 3 || counts[profileFile] < 1 {
		t.Errorf("too few examples were found: %v", counts)
	}
}

// fragmentTables holds the secret and the certificates for a fragment of agent.toml that has none.
// Keys such as keylime.quarantine and workload_api.certificate depend on them.
const fragmentTables = `
[[secret]]
name = "restic"

[[certificate]]
name    = "tenant"
profile = "keylime-tenant"

[[certificate]]
name    = "web"
profile = "nginx"
uri     = "spiffe://example.test/web"
`

// completeAgentConfig returns an agent.toml that consists of fragment and any required tables and
// keys that fragment lacks.
func completeAgentConfig(t *testing.T, fragment table) string {
	t.Helper()
	head, _, _ := strings.Cut(minimalConfig, "[[certificate]]")
	complete := decodeTOML(t, head+fragmentTables)
	for name, value := range fragment {
		base := complete[name]
		if list, ok := base.([]table); ok {
			base = list[len(list)-1] // a lone [certificate.service] belongs to the last certificate
		}
		baseTable, baseIsTable := base.(table)
		if keys, ok := value.(table); ok && baseIsTable {
			maps.Copy(baseTable, keys)
		} else {
			complete[name] = value
		}
	}
	// A file that is prepared for "omen-agent join" may leave the names to that command.
	for _, certificate := range complete["certificate"].([]table) {
		if certificate["name"] == nil {
			certificate["name"] = certificate["profile"]
		}
	}
	return string(must.Get(toml.Marshal(complete))(t))
}

// checkFleetExample parses a complete fleet file. A fragment may depend on hosts and groups that it
// does not show, so it is only checked against the schema.
func checkFleetExample(t *testing.T, e example) {
	t.Helper()
	if e.content["server"] != nil {
		if _, err := fleet.Parse(fleetFile, []byte(e.text)); err != nil {
			t.Errorf("%v in\n%s", err, e.text)
		}
		return
	}
	content := maps.Clone(e.content)
	if !slices.ContainsFunc([]string{"shared", "defaults", "group", "host"}, func(key string) bool { return content[key] != nil }) {
		content = table{"host": table{"web3": content}}
	}
	content["server"] = "https://bao.example.test:8200"
	compiler := jsonschema.NewCompiler()
	must.OK(t, compiler.AddResource("fleet.json", asJSON(t, fleet.Schema())))
	if err := must.Get(compiler.Compile("fleet.json"))(t).Validate(asJSON(t, content)); err != nil {
		t.Errorf("%v in\n%s", err, e.text)
	}
}

// tpmPlaceholderPattern matches a TPM ID that a page abbreviates, or for which it has a placeholder.
var tpmPlaceholderPattern = regexp.MustCompile(`"(uncertified:)?(sha256-[0-9a-f]*…|TPM[-_]?ID)"`)

// asJSON returns value in the representation that package jsonschema expects.
func asJSON(t *testing.T, value any) any {
	t.Helper()
	text := tpmPlaceholderPattern.ReplaceAllString(string(must.Get(json.Marshal(value))(t)), `"${1}sha256-`+strings.Repeat("0", 64)+`"`)
	return must.Get(jsonschema.UnmarshalJSON(strings.NewReader(text)))(t)
}

// checkProfileExample writes an example as a custom profile in dir, and checks that an agent.toml
// that uses the profile is valid.
func checkProfileExample(t *testing.T, dir string, e example) {
	t.Helper()
	name := "shop"
	if e.path != "" {
		name = strings.TrimSuffix(filepath.Base(e.path), ".toml")
	}
	file := filepath.Join(dir, config.ProfilesDir, name+".toml")
	must.OK(t, os.MkdirAll(filepath.Dir(file), 0o755))
	must.OK(t, os.WriteFile(file, []byte(withExistingFiles(t, dir, e.text)), 0o600))
	c, err := config.ParseDraft(filepath.Join(dir, agentFile), fmt.Appendf(nil, "[[certificate]]\nname = %[1]q\nprofile = %[1]q\n", name))
	if err != nil || c.Certificates[0].ProgramFile() != file {
		t.Errorf("%v in\n%s", err, e.text)
	}
}

// TestAgentReferenceExamplesCoverIntegrations checks that the reference shows a secret, a token
// sink and the Workload API, and that its first example is complete.
func TestAgentReferenceExamplesCoverIntegrations(t *testing.T) {
	examples := pageExamples(t, agentDoc+"#examples")
	if c := loadConfig(t, examples[0].text); len(c.Certificates) != 1 {
		t.Errorf("the first example has the certificates %+v", c.Certificates)
	}
	c := loadConfig(t, completeAgentConfig(t, examples[len(examples)-1].content))
	if len(c.Secrets) != 1 || len(c.Sinks) != 1 || c.Sinks[0].Role != "bao-agent" || c.WorkloadAPI.Certificate != "web" || len(c.WorkloadAPI.Users) != 2 {
		t.Errorf("%+v, %+v, %+v", c.Secrets, c.Sinks, c.WorkloadAPI)
	}
}

// TestFirstGuidesHaveFleetFiles checks that the pages with which a user starts show a complete
// fleet file, which TestTOMLExamplesAreValid therefore parses.
func TestFirstGuidesHaveFleetFiles(t *testing.T) {
	for _, page := range []string{fleetDoc, "docs/getting-started.md", "docs/keylime.md"} {
		if !slices.ContainsFunc(pageExamples(t, page), func(e example) bool { return e.content["server"] != nil && e.content["host"] != nil }) {
			t.Errorf("%s has no complete fleet file", page)
		}
	}
}
