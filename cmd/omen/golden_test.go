// SPDX-License-Identifier: Apache-2.0

package main

import (
	"encoding/json"
	"flag"
	"fmt"
	"io"
	"testing"

	"funlab.casa/omen/internal/operator/fleet"
	"funlab.casa/omen/internal/testutil/golden"
	"funlab.casa/omen/internal/testutil/must"
)

var update = flag.Bool("update", false, "rewrite the golden files")

// Kong derives the names of commands and flags from struct fields, so renaming a field can
// rename a flag.
func TestGoldenCommandLine(t *testing.T) {
	parser, err := newParser(new(cli), io.Discard, io.Discard)
	must.OK(t, err)
	golden.Check(t, "command-line.golden", golden.CommandLine(parser.Model), *update)
}

func TestGoldenExitCodes(t *testing.T) {
	got := fmt.Sprintln("other", exitOther) +
		fmt.Sprintln("usage", exitUsage) +
		fmt.Sprintln("refused", exitRefused) +
		fmt.Sprintln("unreachable", exitUnreachable) +
		fmt.Sprintln("difference", exitDifference) +
		fmt.Sprintln("restart", exitRestart)
	golden.Check(t, "exit-codes.golden", got, *update)
}

// The schema and the fleet.toml parser share their lists of keys, so this test also detects changes
// to the accepted keys.
func TestGoldenFleetSchema(t *testing.T) {
	schema := fleet.Schema()
	delete(schema, "title")
	got, err := json.MarshalIndent(withoutDescriptions(schema), "", " ")
	must.OK(t, err)
	golden.Check(t, "fleet-schema.golden", string(got)+"\n", *update)
}

func withoutDescriptions(schema map[string]any) map[string]any {
	stripped := map[string]any{}
	for key, value := range schema {
		if nested, ok := value.(map[string]any); ok {
			stripped[key] = withoutDescriptions(nested)
		} else if key != "description" {
			stripped[key] = value
		}
	}
	return stripped
}
