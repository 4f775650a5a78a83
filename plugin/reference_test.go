// SPDX-License-Identifier: Apache-2.0

package plugin

import (
	"cmp"
	"flag"
	"fmt"
	"maps"
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/openbao/openbao/sdk/v2/framework"
	"github.com/openbao/openbao/sdk/v2/logical"

	"funlab.casa/omen/internal/testutil/must"
)

const (
	referenceFile     = "../docs/auth-method-api.md"
	examplesFile      = "testdata/examples.md" // package test/authdocs runs these examples
	regenerateCommand = "go test ./plugin -run TestReference -update"
)

var update = flag.Bool("update", false, "regenerate "+referenceFile+" and the golden files")

// TestReference checks that the API reference matches the descriptions of the paths and the
// examples in testdata. With -update, it regenerates the reference.
func TestReference(t *testing.T) {
	examples, err := os.ReadFile(examplesFile)
	must.OK(t, err)
	b, err := newBackend("")
	must.OK(t, err)
	text := renderReference(t, b.Paths, string(examples))
	if *update {
		must.OK(t, os.WriteFile(referenceFile, []byte(text), 0o644))
	}
	current, err := os.ReadFile(referenceFile)
	must.OK(t, err)
	if string(current) != text {
		t.Errorf("%s is out of date, run: %s", referenceFile, regenerateCommand)
	}
}

// renderReference renders the whole reference as Markdown. The text before the first heading of the
// examples becomes its introduction.
func renderReference(t *testing.T, paths []*framework.Path, examples string) string {
	t.Helper()
	parts := strings.Split(examples, "\n## ")
	examplesByPath := map[string]string{}
	for _, part := range parts[1:] {
		name, text, _ := strings.Cut(part, "\n")
		examplesByPath[name] = strings.TrimSpace(text) + "\n"
	}
	text := "<!-- Printed by " + regenerateCommand + "; its examples are in plugin/" + examplesFile + ". -->\n" + strings.TrimSpace(parts[0]) + "\n"
	lists, prevDescription := listPathsByName(paths), ""
	for _, path := range paths {
		name := pathName(path.Pattern)
		if lists[name] == path {
			continue // a list path is documented in the section of its item path
		}
		text += "\n## " + name + "\n\n" + renderPath(path, lists[listPathName(name)], name)
		if prevDescription != path.HelpDescription { // related paths share one description
			for paragraph := range strings.SplitSeq(path.HelpDescription, "\n\n") {
				text += "\n" + toMarkdown(paragraph) + "\n"
			}
		}
		prevDescription = path.HelpDescription
		if examplesByPath[name] != "" {
			text += "\n" + examplesByPath[name]
		}
		delete(examplesByPath, name)
	}
	for name := range examplesByPath {
		t.Errorf("%s has examples of %s, which is no path", examplesFile, name)
	}
	return text
}

// listPathsByName returns the paths that list the items of another path, keyed by path name.
func listPathsByName(paths []*framework.Path) map[string]*framework.Path {
	lists := map[string]*framework.Path{}
	for _, path := range paths {
		name := pathName(path.Pattern)
		if path.Operations[logical.ListOperation] != nil && slices.ContainsFunc(paths, func(p *framework.Path) bool {
			return listPathName(pathName(p.Pattern)) == name
		}) {
			lists[name] = path
		}
	}
	return lists
}

var trailingParamRegexp = regexp.MustCompile(`/:[a-z0-9_]+$`)

// listPathName returns the name of the list path for an item path, such as host for host/:name. It
// returns "" if the path cannot have one.
func listPathName(name string) string {
	if list := trailingParamRegexp.ReplaceAllString(name, ""); list != name && !strings.Contains(list, ":") {
		return list
	}
	return ""
}

// pathName converts a path pattern to the notation of the docs, such as host/:name.
func pathName(pattern string) string {
	pattern = strings.TrimRight(pattern, "/?$")
	for {
		from := strings.Index(pattern, "(?P<")
		if from < 0 {
			return pattern
		}
		name, _, _ := strings.Cut(pattern[from+len("(?P<"):], ">")
		to, depth := from, 0
		for ; to == from || depth > 0; to++ {
			depth += strings.Count(pattern[to:to+1], "(") - strings.Count(pattern[to:to+1], ")")
		}
		pattern = pattern[:from] + ":" + name + pattern[to:]
	}
}

// renderPath renders the synopsis of a path and its tables of methods, request fields and response
// fields.
func renderPath(path, list *framework.Path, name string) string {
	text := toMarkdown(path.HelpSynopsis) + "\n\n| Method | Path | |\n|---|---|---|\n"
	if list != nil {
		text += renderEndpoints(list, listPathName(name))
	}
	text += renderEndpoints(path, name)
	if len(path.Fields) > 0 {
		text += "\n| Field | Type | Default | |\n|---|---|---|---|\n"
	}
	for _, field := range sortedFieldNames(path.Fields, name) {
		schema := path.Fields[field]
		text += fmt.Sprintf("| `%s` | %s | %s | %s |\n", field, typeName(schema.Type), renderDefault(schema), toTableCell(schema.Description))
	}
	responseFields := responseOnlyFields(path)
	if len(responseFields) > 0 {
		text += "\n| Answer | Type | |\n|---|---|---|\n"
	}
	for _, field := range sortedFieldNames(responseFields, "") {
		text += fmt.Sprintf("| `%s` | %s | %s |\n", field, typeName(responseFields[field].Type), toTableCell(responseFields[field].Description))
	}
	return text
}

// renderEndpoints renders one table row for each HTTP method of a path.
func renderEndpoints(path *framework.Path, name string) string {
	summary := func(op logical.Operation) string {
		if path.Operations[op] == nil {
			return ""
		}
		return path.Operations[op].Properties().Summary
	}
	text := ""
	for _, endpoint := range []struct{ method, description string }{
		{"LIST", summary(logical.ListOperation)},
		{"GET", summary(logical.ReadOperation)},
		{"POST", strings.TrimSpace(summary(logical.CreateOperation) + " " + summary(logical.UpdateOperation))},
		{"DELETE", summary(logical.DeleteOperation)},
	} {
		if endpoint.description != "" {
			text += fmt.Sprintf("| `%s` | `/auth/tpm/%s` | %s |\n", endpoint.method, name, toTableCell(endpoint.description))
		}
	}
	return text
}

// responseOnlyFields returns the response fields of a path that are not also request fields.
func responseOnlyFields(path *framework.Path) map[string]*framework.FieldSchema {
	fields := map[string]*framework.FieldSchema{}
	for _, operation := range path.Operations {
		for _, responses := range operation.Properties().Responses {
			for _, response := range responses {
				maps.Copy(fields, response.Fields)
			}
		}
	}
	maps.DeleteFunc(fields, func(name string, _ *framework.FieldSchema) bool { return path.Fields[name] != nil })
	return fields
}

// sortedFieldNames returns the path parameters first, then the required fields, then the rest, each
// group in alphabetical order.
func sortedFieldNames(fields map[string]*framework.FieldSchema, path string) []string {
	rank := func(name string) int {
		switch {
		case slices.Contains(strings.Split(path, "/"), ":"+name):
			return 0
		case fields[name].Required:
			return 1
		}
		return 2
	}
	return slices.SortedFunc(maps.Keys(fields), func(a, b string) int {
		return cmp.Or(cmp.Compare(rank(a), rank(b)), cmp.Compare(a, b))
	})
}

func typeName(t framework.FieldType) string {
	switch t {
	case framework.TypeCommaStringSlice, framework.TypeCommaIntSlice, framework.TypeStringSlice, framework.TypeSlice:
		return "list"
	case framework.TypeDurationSecond:
		return "duration"
	case framework.TypeLowerCaseString:
		return "string"
	case framework.TypeInt64:
		return "int"
	}
	return t.String()
}

func renderDefault(field *framework.FieldSchema) string {
	switch value := field.Default.(type) {
	case nil:
		if field.Required {
			return "required"
		}
		return ""
	case []string:
		return "`" + strings.Join(value, ",") + "`"
	case int:
		if field.Type == framework.TypeDurationSecond {
			return "`" + strings.TrimSuffix(strings.TrimSuffix((time.Duration(value)*time.Second).String(), "0s"), "0m") + "`"
		}
	}
	return fmt.Sprintf("`%v`", field.Default)
}

// codeSpanRegexp matches the parts of a help text that are formatted as code: field names, paths,
// URLs and values with a placeholder.
var codeSpanRegexp = regexp.MustCompile(`https://[^\s,]+[^\s,.]|"[^"]*<[^"]*"|[\w./:-]*<[^>]+>|\w+(_\w+)+(=\w+)?|\w+(/:?\w+)*/:\w+(/\w+)*`)

var refusedAsRegexp = regexp.MustCompile(`refused as ([a-z-]{2,})`)

// toMarkdown converts a help text to a single line of Markdown.
func toMarkdown(text string) string {
	text = codeSpanRegexp.ReplaceAllString(strings.Join(strings.Fields(text), " "), "`$0`")
	return refusedAsRegexp.ReplaceAllString(text, "refused as `$1`")
}

// toTableCell converts a help text to a Markdown table cell.
func toTableCell(text string) string { return strings.ReplaceAll(toMarkdown(text), "|", `\|`) }
