// SPDX-License-Identifier: Apache-2.0

package authdocs

import (
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"strings"
	"unicode/utf8"
)

// Size limits for rendered samples, in bytes.
const (
	maxStringLen = 80 // longer strings without spaces are truncated
	truncatedLen = 40 // length of a truncated string
	maxInlineLen = 84 // longer values are split over several lines
)

// secretKeys lists the JSON keys whose values are always truncated in samples.
var secretKeys = []string{"accessor", "client_token", "ticket", "token"}

// render formats a JSON value as the documents show it. key is the value's key in its parent
// object, or "" for a whole response.
func render(key string, value any, indent string) string {
	inline := renderInline(key, value)
	if len(inline)+len(indent) <= maxInlineLen {
		return inline
	}
	var items []string
	innerIndent := indent + "  "
	switch v := value.(type) {
	case map[string]any:
		for _, key := range slices.Sorted(maps.Keys(v)) {
			items = append(items, fmt.Sprintf("%s%q: %s", innerIndent, key, render(key, v[key], innerIndent)))
		}
		return "{\n" + strings.Join(items, ",\n") + "\n" + indent + "}"
	case []any:
		for _, item := range v {
			items = append(items, innerIndent+render(key, item, innerIndent))
		}
		return "[\n" + strings.Join(items, ",\n") + "\n" + indent + "]"
	default:
		return inline
	}
}

func renderInline(key string, value any) string {
	var items []string
	switch v := value.(type) {
	case map[string]any:
		for _, key := range slices.Sorted(maps.Keys(v)) {
			items = append(items, fmt.Sprintf("%q: %s", key, renderInline(key, v[key])))
		}
		return "{" + strings.Join(items, ", ") + "}"
	case []any:
		for _, item := range v {
			items = append(items, renderInline(key, item))
		}
		return "[" + strings.Join(items, ", ") + "]"
	case string:
		if slices.Contains(secretKeys, key) && v != "" {
			v = v[:min(len(v), 8)] + "…"
		}
		return quoteString(v)
	case nil:
		return "null"
	default:
		return fmt.Sprint(v)
	}
}

func quoteString(text string) string {
	if len(text) > maxStringLen && !strings.Contains(text, " ") || strings.HasPrefix(text, "-----BEGIN") {
		cut := truncatedLen
		for !utf8.RuneStart(text[cut]) {
			cut--
		}
		text = text[:cut] + "…"
	}
	var out strings.Builder
	e := json.NewEncoder(&out)
	e.SetEscapeHTML(false)
	_ = e.Encode(text) // encoding a string cannot fail
	return strings.TrimSuffix(out.String(), "\n")
}
