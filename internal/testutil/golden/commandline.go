// SPDX-License-Identifier: Apache-2.0

package golden

import (
	"fmt"
	"reflect"
	"slices"
	"strings"

	"github.com/alecthomas/kong"
)

// CommandLine lists the commands, arguments and flags of a program, one per line and sorted.
// It omits help texts, placeholders and the names of Go types.
func CommandLine(app *kong.Application) string {
	lines := commandLines(app.Name, app.Node)
	slices.Sort(lines)
	return strings.Join(lines, "\n") + "\n"
}

func commandLines(path string, node *kong.Node) []string {
	line := path + ":" + listAttribute("aliases", node.Aliases) + attributeIf(node.Hidden, "hidden")
	if node.DefaultCmd != nil {
		line += " default=" + node.DefaultCmd.Name
	}
	if node.Argument != nil {
		line += " argument" + valueAttributes(node.Argument)
	}
	lines := []string{line}
	for i, arg := range node.Positional {
		lines = append(lines, fmt.Sprintf("%s: argument %d <%s>%s", path, i+1, arg.Name, valueAttributes(arg)))
	}
	for _, flag := range node.Flags {
		lines = append(lines, path+": --"+flag.Name+valueAttributes(flag.Value)+flagAttributes(flag))
	}
	for _, child := range node.Children {
		lines = append(lines, commandLines(path+" "+child.Name, child)...)
	}
	return lines
}

func flagAttributes(flag *kong.Flag) string {
	return attributeIf(flag.Short != 0, "short=-"+string(flag.Short)) +
		attributeIf(flag.Hidden, "hidden") +
		attributeIf(flag.Tag.Negatable != "", "negatable="+flag.Tag.Negatable) +
		listAttribute("aliases", flag.Aliases) +
		listAttribute("env", flag.Envs) +
		listAttribute("xor", flag.Xor) +
		listAttribute("and", flag.And)
}

func valueAttributes(value *kong.Value) string {
	kind := value.Target.Kind()
	if kind == reflect.Pointer {
		kind = value.Target.Type().Elem().Kind()
	}
	return " " + kind.String() +
		attributeIf(value.Tag.Type != "", "type="+value.Tag.Type) +
		attributeIf(value.IsSlice() && value.Tag.Sep > 0, "sep="+string(value.Tag.Sep)) +
		attributeIf(value.Required, "required") +
		attributeIf(value.Passthrough, "passthrough") +
		attributeIf(value.HasDefault, fmt.Sprintf("default=%q", value.Default)) +
		attributeIf(value.Enum != "", "enum="+value.Enum)
}

func attributeIf(condition bool, attribute string) string {
	if !condition {
		return ""
	}
	return " " + attribute
}

func listAttribute(name string, values []string) string {
	return attributeIf(len(values) > 0, name+"="+strings.Join(values, ","))
}
