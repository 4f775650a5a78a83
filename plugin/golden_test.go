// SPDX-License-Identifier: Apache-2.0

package plugin

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/openbao/openbao/sdk/v2/framework"

	"funlab.casa/omen/internal/testutil/golden"
	"funlab.casa/omen/internal/testutil/must"
)

// TestGoldenAPI compares the API's paths, operations and fields with a golden file. Unlike
// TestReference, it ignores descriptions. Rewording a description thus never requires a golden
// update, which could hide another change.
func TestGoldenAPI(t *testing.T) {
	b, err := newBackend("")
	must.OK(t, err)
	var lines []string
	for _, path := range b.PathsSpecial.Unauthenticated {
		lines = append(lines, "unauthenticated "+path)
	}
	for _, key := range b.PathsSpecial.SealWrapStorage {
		lines = append(lines, "seal-wrapped "+key)
	}
	for _, path := range b.Paths {
		lines = append(lines, schemaLines(path.Pattern+" field", path.Fields)...)
		for operation, handler := range path.Operations {
			prefix := path.Pattern + " " + string(operation)
			lines = append(lines, prefix)
			for status, responses := range handler.Properties().Responses {
				for _, response := range responses {
					lines = append(lines, schemaLines(fmt.Sprint(prefix, " ", status), response.Fields)...)
				}
			}
		}
	}
	slices.Sort(lines)
	golden.Check(t, "api.golden", strings.Join(lines, "\n")+"\n", *update)
}

func schemaLines(prefix string, fields map[string]*framework.FieldSchema) []string {
	var lines []string
	for name, field := range fields {
		line := fmt.Sprintf("%s %s: %s", prefix, name, field.Type)
		if field.Required {
			line += " required"
		}
		if field.Query {
			line += " query"
		}
		if field.Default != nil {
			line += fmt.Sprintf(" default=%v", field.Default)
		}
		if field.AllowedValues != nil {
			line += fmt.Sprintf(" enum=%v", field.AllowedValues)
		}
		lines = append(lines, line)
	}
	return lines
}

func TestGoldenStorageKeys(t *testing.T) {
	keys := []string{
		configKey, fleetKey, quarantinesKey, keylimePollKey, keylimeUnknownKey,
		rolePrefix, hostPrefix, tpmPrefix, certPrefix, serialPrefix, pinPrefix, akPrefix, tombstonePrefix,
		ticketPrefix, pendingPrefix, baselinePrefix, verdictPrefix, reportPrefix, lastSeenPrefix, approvalPrefix,
		codePrefix, joinDocumentPrefix, keylimeHostPrefix, keylimeRemovalPrefix,
	}
	golden.Check(t, "storage-keys.golden", strings.Join(keys, "\n")+"\n", *update)
}
