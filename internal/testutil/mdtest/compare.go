// SPDX-License-Identifier: Apache-2.0

package mdtest

import (
	"cmp"
	"encoding/json"
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strings"
	"time"
)

var (
	digestPattern   = regexp.MustCompile(`^(sha256-)?[0-9a-f]{40,}$`)
	uuidPattern     = regexp.MustCompile(`^[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}$`)
	lastWordPattern = regexp.MustCompile(`[0-9A-Za-z+/=_-]*$`)
)

// normalize replaces a value that changes from run to run (a time, a UUID or a digest) with a
// placeholder. It returns other values unchanged.
func normalize(value string) string {
	_, err := time.Parse(time.RFC3339, value)
	switch {
	case err == nil:
		return "a time"
	case uuidPattern.MatchString(value):
		return "a UUID"
	case digestPattern.MatchString(value):
		return fmt.Sprintf("%s%d hex digits", digestPattern.FindStringSubmatch(value)[1], len(value))
	}
	return value
}

// valueMatches reports whether value matches sample. If sample contains "…", the word before the
// ellipsis and everything after it match any text.
func valueMatches(sample, value string) bool {
	if before, _, hasEllipsis := strings.Cut(sample, "…"); hasEllipsis {
		return strings.HasPrefix(value, lastWordPattern.ReplaceAllString(before, ""))
	}
	return normalize(sample) == normalize(value)
}

// DiffJSON compares a decoded JSON response with a sample and returns the differences. Keys, types
// and values must be equal, except for values that change from run to run.
func DiffJSON(sample, response any) []string { return diffValue(sample, response, "") }

func diffValue(sample, response any, path string) []string {
	switch want := sample.(type) {
	case map[string]any:
		if got, ok := response.(map[string]any); ok {
			return diffObject(want, got, path)
		}
	case []any:
		if got, ok := response.([]any); ok && len(got) == len(want) {
			var diffs []string
			for i := range want {
				diffs = append(diffs, diffValue(want[i], got[i], fmt.Sprintf("%s[%d]", path, i))...)
			}
			return diffs
		}
	case string:
		if got, ok := response.(string); ok && valueMatches(want, got) {
			return nil
		}
	default:
		if sample == response {
			return nil
		}
	}
	return []string{fmt.Sprintf("%s: sample %v, got %v", path, sample, response)}
}

func diffObject(sample, response map[string]any, path string) []string {
	byNormalized := func(a, b string) int {
		return cmp.Or(cmp.Compare(normalize(a), normalize(b)), cmp.Compare(a, b))
	}
	sampleKeys := slices.SortedFunc(maps.Keys(sample), byNormalized)
	responseKeys := slices.SortedFunc(maps.Keys(response), byNormalized)
	if !slices.EqualFunc(sampleKeys, responseKeys, func(a, b string) bool { return normalize(a) == normalize(b) }) {
		return []string{fmt.Sprintf("%s: sample has %q, got %q", path, sampleKeys, responseKeys)}
	}
	var diffs []string
	for i := range sampleKeys {
		diffs = append(diffs, diffValue(sample[sampleKeys[i]], response[responseKeys[i]], path+"."+sampleKeys[i])...)
	}
	return diffs
}

// envelopeKeys are the top-level fields of an OpenBao response that the documentation omits.
var envelopeKeys = []string{"request_id", "lease_id", "lease_duration", "renewable"}

// ParseResponse decodes a JSON response from OpenBao. It removes the top-level fields that the
// documentation omits: null values and envelopeKeys.
func ParseResponse(text string) (any, error) {
	var response any
	decoder := json.NewDecoder(strings.NewReader(text))
	decoder.UseNumber()
	if err := decoder.Decode(&response); err != nil {
		return nil, fmt.Errorf("%w in %q", err, text)
	}
	if object, ok := response.(map[string]any); ok {
		maps.DeleteFunc(object, func(key string, value any) bool { return value == nil || slices.Contains(envelopeKeys, key) })
	}
	return response, nil
}

var columnSeparator = regexp.MustCompile(` {2,}`)

// DiffTable compares a table printed by bao with a sample, cell by cell, and returns the
// differences.
func DiffTable(sample, response string) []string {
	sampleLines := strings.Split(strings.TrimSpace(sample), "\n")
	outputLines := strings.Split(strings.TrimSpace(response), "\n")
	if len(sampleLines) != len(outputLines) {
		return []string{fmt.Sprintf("sample of %d lines, got:\n%s", len(sampleLines), response)}
	}
	var diffs []string
	for i := range sampleLines {
		cells := columnSeparator.Split(strings.TrimSpace(sampleLines[i]), -1)
		if !slices.EqualFunc(cells, columnSeparator.Split(strings.TrimSpace(outputLines[i]), -1), valueMatches) && strings.Trim(sampleLines[i], "- ") != "" {
			diffs = append(diffs, fmt.Sprintf("sample %q, got %q", sampleLines[i], outputLines[i]))
		}
	}
	return diffs
}
