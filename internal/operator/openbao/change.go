// SPDX-License-Identifier: Apache-2.0

package openbao

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	"funlab.casa/omen/internal/util/termsafe"
)

// Verb is what a change does.
type Verb string

// The verbs, as bao has them.
const (
	VerbWrite  Verb = "write"
	VerbPatch  Verb = "patch"
	VerbDelete Verb = "delete"
)

// Change is one request that changes something in OpenBao.
type Change struct {
	Verb Verb
	Path string
	Data Fields
}

// Fields are the values of a request or an answer.
type Fields = map[string]any

// Write returns the change that writes fields to a path.
func Write(path string, data Fields) Change { return Change{VerbWrite, path, data} }

// Patch returns the change that sets some fields of a record, and keeps the others.
func Patch(path string, data Fields) Change { return Change{VerbPatch, path, data} }

// Delete returns the change that deletes a record.
func Delete(path string) Change { return Change{VerbDelete, path, nil} }

// String is the bao command that makes this change. Plain values and lists of them are
// arguments, one longer text comes by a here document, and anything else goes in as JSON.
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
			command, hereDoc = append(command, key+"=-"), text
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

// fitsHereDoc reports whether a text of several lines can stand in a here document.
func fitsHereDoc(text string) bool {
	return strings.HasSuffix(text, "\n") && termsafe.IsText(text) && !strings.Contains("\n"+text, "\nEND\n")
}

// keyValueArgs are the words KEY=VALUE by which bao takes a value. There @ begins the name
// of a file, - is standard input, a comma parts a list, and a repeated key makes one.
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
		return fmt.Sprintf("%q", err.Error()) // only what JSON can say is ever sent
	}
	return text
}
