// SPDX-License-Identifier: Apache-2.0

package doclint

import (
	"flag"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"funlab.casa/omen/internal/host/metrics"
	"funlab.casa/omen/internal/operator/fleet"
	"funlab.casa/omen/internal/shared/program"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/test/refdocs"
)

// The pages that package refdocs generates.
const (
	agentDoc    = "docs/reference/agent-toml.md"
	fleetDoc    = "docs/reference/fleet-toml.md"
	profilesDoc = "docs/reference/profiles.md"
	errorsDoc   = "docs/reference/errors.md"
	metricsDoc  = "docs/reference/metrics.md"

	troubleshootingDoc = "docs/troubleshooting.md"
)

var update = flag.Bool("update", false, "rewrite the generated pages of the manual")

// TestReferencePagesAreCurrent also fails if a key, profile, rule, check, metric or alert has no
// description, because the pages cannot be generated then.
func TestReferencePagesAreCurrent(t *testing.T) {
	pages := must.Get(refdocs.Generate(repoRoot))(t)
	names := []string{agentDoc, fleetDoc, profilesDoc, errorsDoc, metricsDoc, troubleshootingDoc}
	if len(pages) != len(names) {
		t.Fatalf("%d pages, want %v", len(pages), names)
	}
	for _, name := range names {
		if *update {
			must.OK(t, os.WriteFile(filepath.Join(repoRoot, name), []byte(pages[name]), 0o644))
		}
		if readFile(t, name) != pages[name] {
			t.Errorf("%s is stale: run make docs", name)
		}
	}
}

func TestMetricsAreDocumented(t *testing.T) {
	body := findSection(t, readFile(t, metricsDoc), "## Metrics")
	for _, family := range metrics.Families() {
		if findRow(body, family.Name) == nil {
			t.Errorf("no row for %s", family.Name)
		}
	}
}

func TestFleetKeysAreDocumented(t *testing.T) {
	text := readFile(t, fleetDoc)
	top := fleet.Schema()["properties"].(map[string]any)
	host := top["host"].(map[string]any)["additionalProperties"].(map[string]any)["properties"].(map[string]any)
	for _, keys := range []map[string]any{top, host} {
		for key := range keys {
			isListedProfile := program.IsBuiltIn(key) && slices.Contains(codeSpans(blankCodeBlocks(text)), key)
			if findRow(text, key) == nil && !isListedProfile {
				t.Errorf("%s is not documented", key)
			}
		}
	}
}

func TestFleetTTLDefaultIsDocumented(t *testing.T) {
	parsed := must.Get(fleet.Parse(fleetDoc, []byte("server = \"https://bao.example.test\"\n[host.web3]\n")))(t)
	row := findRow(readFile(t, fleetDoc), "ttl")
	if row == nil || fleet.ParseDuration(strings.Trim(row[defaultColumn], "`")) != parsed.Hosts[0].TTL {
		t.Errorf("the default is %s, the document has %v", parsed.Hosts[0].TTL, row)
	}
}

func TestBuiltInProfilesAreDocumented(t *testing.T) {
	text := readFile(t, profilesDoc)
	for _, name := range program.BuiltInNames() {
		if program.BuiltInProfile(name) != nil && !strings.Contains(findSection(t, text, "### "+name), "| Directory | `/") {
			t.Errorf("the section of %s has no directory", name)
		}
	}
}
