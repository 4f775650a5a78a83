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

// Bounds of a sample, in bytes.
const (
	maxStringLen = 80 // of a text that is shown whole
	truncatedLen = 40 // of what is shown of a longer one
	maxInlineLen = 84 // of a value on one line
)

// secretKeys are what a page does not show whole, by its key.
var secretKeys = []string{"accessor", "client_token", "ticket", "token"}

// render writes an answer, or what is below a key of one, as a page shows it.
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
	_ = e.Encode(text) // a text always encodes
	return strings.TrimSuffix(out.String(), "\n")
}
