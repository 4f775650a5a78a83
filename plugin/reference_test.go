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
	referencePage = "../docs/auth-method-api.md"
	examplesPage  = "testdata/examples.md" // package test/authdocs types them
	printer       = "go test ./plugin -run TestReference -update"
)

var update = flag.Bool("update", false, "print "+referencePage+" anew")

// TestReference: the reference of the API is what the paths say of themselves, each with
// the examples that testdata has for it.
func TestReference(t *testing.T) {
	examples, err := os.ReadFile(examplesPage)
	must.OK(t, err)
	b, err := newBackend("")
	must.OK(t, err)
	text := reference(t, b.Paths, string(examples))
	if *update {
		must.OK(t, os.WriteFile(referencePage, []byte(text), 0o644))
	}
	there, err := os.ReadFile(referencePage)
	must.OK(t, err)
	if string(there) != text {
		t.Errorf("%s is old: %s", referencePage, printer)
	}
}

// reference is the whole page. What stands before the first heading of the examples is
// its head.
func reference(t *testing.T, paths []*framework.Path, examples string) string {
	t.Helper()
	parts := strings.Split(examples, "\n## ")
	beside := map[string]string{}
	for _, part := range parts[1:] {
		name, text, _ := strings.Cut(part, "\n")
		beside[name] = strings.TrimSpace(text) + "\n"
	}
	text := "<!-- Printed by " + printer + "; its examples are in plugin/" + examplesPage + ". -->\n" + strings.TrimSpace(parts[0]) + "\n"
	lists, told := listsOf(paths), ""
	for _, path := range paths {
		name := pathName(path.Pattern)
		if lists[name] == path {
			continue // it stands with what it lists
		}
		text += "\n## " + name + "\n\n" + describe(path, lists[parent(name)], name)
		if told != path.HelpDescription { // paths of one kind have one between them
			for paragraph := range strings.SplitSeq(path.HelpDescription, "\n\n") {
				text += "\n" + marked(paragraph) + "\n"
			}
		}
		told = path.HelpDescription
		if beside[name] != "" {
			text += "\n" + beside[name]
		}
		delete(beside, name)
	}
	for name := range beside {
		t.Errorf("%s has examples of %s, which is no path", examplesPage, name)
	}
	return text
}

// listsOf are the paths that list what another path is about, by their names.
func listsOf(paths []*framework.Path) map[string]*framework.Path {
	lists := map[string]*framework.Path{}
	for _, path := range paths {
		name := pathName(path.Pattern)
		if path.Operations[logical.ListOperation] != nil && slices.ContainsFunc(paths, func(p *framework.Path) bool {
			return parent(pathName(p.Pattern)) == name
		}) {
			lists[name] = path
		}
	}
	return lists
}

var lastName = regexp.MustCompile(`/:[a-z0-9_]+$`)

// parent is the path that lists what a path is about; "" where there cannot be one.
func parent(name string) string {
	if list := lastName.ReplaceAllString(name, ""); list != name && !strings.Contains(list, ":") {
		return list
	}
	return ""
}

// pathName is a path as people write it, host/:name.
func pathName(pattern string) string {
	pattern = strings.TrimRight(pattern, "/?$")
	for {
		from := strings.Index(pattern, "(?P<")
		if from < 0 {
			return pattern
		}
		name, _, _ := strings.Cut(pattern[from+len("(?P<"):], ">")
		to, open := from, 0
		for ; to == from || open > 0; to++ {
			open += strings.Count(pattern[to:to+1], "(") - strings.Count(pattern[to:to+1], ")")
		}
		pattern = pattern[:from] + ":" + name + pattern[to:]
	}
}

// describe is what can be asked at a path, and with what.
func describe(path, list *framework.Path, name string) string {
	text := marked(path.HelpSynopsis) + "\n\n| Method | Path | |\n|---|---|---|\n"
	if list != nil {
		text += endpoints(list, parent(name))
	}
	text += endpoints(path, name)
	if len(path.Fields) > 0 {
		text += "\n| Field | Type | Default | |\n|---|---|---|---|\n"
	}
	for _, field := range inOrder(path.Fields, name) {
		schema := path.Fields[field]
		text += fmt.Sprintf("| `%s` | %s | %s | %s |\n", field, typeName(schema.Type), byDefault(schema), cell(schema.Description))
	}
	answers := answered(path)
	if len(answers) > 0 {
		text += "\n| Answer | Type | |\n|---|---|---|\n"
	}
	for _, field := range inOrder(answers, "") {
		text += fmt.Sprintf("| `%s` | %s | %s |\n", field, typeName(answers[field].Type), cell(answers[field].Description))
	}
	return text
}

// endpoints are the rows of what can be done at a path.
func endpoints(path *framework.Path, name string) string {
	summary := func(op logical.Operation) string {
		if path.Operations[op] == nil {
			return ""
		}
		return path.Operations[op].Properties().Summary
	}
	text := ""
	for _, row := range []struct{ method, does string }{
		{"LIST", summary(logical.ListOperation)},
		{"GET", summary(logical.ReadOperation)},
		{"POST", strings.TrimSpace(summary(logical.CreateOperation) + " " + summary(logical.UpdateOperation))},
		{"DELETE", summary(logical.DeleteOperation)},
	} {
		if row.does != "" {
			text += fmt.Sprintf("| `%s` | `/auth/tpm/%s` | %s |\n", row.method, name, cell(row.does))
		}
	}
	return text
}

// answered are the fields of a path's answers that are not fields of its requests.
func answered(path *framework.Path) map[string]*framework.FieldSchema {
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

// inOrder are the names of fields: those in the path first, then those that a request
// must have.
func inOrder(fields map[string]*framework.FieldSchema, path string) []string {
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

func byDefault(field *framework.FieldSchema) string {
	switch value := field.Default.(type) {
	case nil:
		return map[bool]string{true: "required"}[field.Required]
	case []string:
		return "`" + strings.Join(value, ",") + "`"
	case int:
		if field.Type == framework.TypeDurationSecond {
			return "`" + strings.TrimSuffix(strings.TrimSuffix((time.Duration(value)*time.Second).String(), "0s"), "0m") + "`"
		}
	}
	return fmt.Sprintf("`%v`", field.Default)
}

// code are the words of help texts that are not English: names of fields, paths and
// values with a part to fill in.
var code = regexp.MustCompile(`https://[^\s,]+[^\s,.]|"[^"]*<[^"]*"|[\w./:-]*<[^>]+>|\w+(_\w+)+(=\w+)?|\w+(/:?\w+)*/:\w+(/\w+)*`)

var refusedAs = regexp.MustCompile(`refused as ([a-z-]{2,})`)

// marked is a help text as Markdown, in one line.
func marked(text string) string {
	text = code.ReplaceAllString(strings.Join(strings.Fields(text), " "), "`$0`")
	return refusedAs.ReplaceAllString(text, "refused as `$1`")
}

// cell is a help text in a table.
func cell(text string) string { return strings.ReplaceAll(marked(text), "|", `\|`) }
