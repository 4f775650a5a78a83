// SPDX-License-Identifier: Apache-2.0

package openbao

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	"funlab.casa/omen/internal/util/termsafe"
)

// Verb is the type of request that a [Change] sends.
type Verb string

// The verbs are named after the subcommands of the bao CLI.
const (
	VerbWrite  Verb = "write"
	VerbPatch  Verb = "patch"
	VerbDelete Verb = "delete"
)

// Change is a request that modifies data in OpenBao.
type Change struct {
	Verb Verb
	Path string
	Data Fields
}

// Fields holds the data of a request or a response.
type Fields = map[string]any

// Write returns a change that writes data to a path.
func Write(path string, data Fields) Change { return Change{VerbWrite, path, data} }

// Patch returns a change that updates the given fields of a record and keeps the other fields.
func Patch(path string, data Fields) Change { return Change{VerbPatch, path, data} }

// Delete returns a change that deletes a record.
func Delete(path string) Change { return Change{VerbDelete, path, nil} }

// String returns the bao command that applies the change. Scalars and string lists become KEY=VALUE
// arguments, and one multi-line string can be passed as a here document. If any other value is
// present, all data is passed as JSON on standard input.
func (c Change) String() string {
	command := []string{"bao", string(c.Verb), c.Path}
	switch {
	case c.Verb == VerbDelete:
		return termsafe.Command(command...)
	case len(c.Data) == 0:
		return termsafe.Command(append(command, "-force")...)
	}
	hereDoc := ""
	for _, key := range slices.Sorted(maps.Keys(c.Data)) {
		text, isString := c.Data[key].(string)
		if isString && hereDoc == "" && fitsHereDoc(text) {
			command = append(command, key+"=-")
			hereDoc = text
			continue
		}
		args, ok := keyValueArgs(key, c.Data[key])
		if !ok {
			return termsafe.Command(append(command[:3], "-")...) + " <<'JSON'\n" + formatJSON(c.Data) + "\nJSON"
		}
		command = append(command, args...)
	}
	if hereDoc != "" {
		return termsafe.Command(command...) + " <<'END'\n" + hereDoc + "END"
	}
	return termsafe.Command(command...)
}

// fitsHereDoc reports whether text can be passed unchanged in a here document that ends with END.
func fitsHereDoc(text string) bool {
	return strings.HasSuffix(text, "\n") && termsafe.IsPrintable(text) && !strings.Contains("\n"+text, "\nEND\n")
}

// keyValueArgs returns the KEY=VALUE arguments that pass a value to bao, and false if the value
// cannot be passed that way. In such arguments, bao treats a leading @ as a file name, - as
// standard input, and a comma as a list separator. A repeated key builds a list.
func keyValueArgs(key string, value any) (args []string, ok bool) {
	switch v := value.(type) {
	case string:
		return []string{key + "=" + v}, isSafeArgument(v)
	case bool, int, int64:
		return []string{fmt.Sprintf("%s=%v", key, v)}, true
	case []string:
		for _, item := range v {
			if !isSafeArgument(item) || item == "" || strings.Contains(item, ",") {
				return nil, false
			}
			args = append(args, key+"="+item)
		}
		if len(v) == 0 {
			args = []string{key + "="}
		}
		return args, true
	default:
		return nil, false
	}
}

func isSafeArgument(text string) bool {
	return !strings.HasPrefix(text, "@") && !strings.HasPrefix(text, `\@`) && text != "-" && termsafe.Line(text) == text
}

func formatJSON(data map[string]any) string {
	text, err := termsafe.JSON(data)
	if err != nil {
		return fmt.Sprintf("%q", err.Error()) // unreachable, because request data is always valid JSON
	}
	return text
}
