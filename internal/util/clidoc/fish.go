// SPDX-License-Identifier: Apache-2.0

package clidoc

import (
	"fmt"
	"strings"

	"github.com/alecthomas/kong"
)

// Fish returns the fish completion script for app.
func Fish(app *kong.Application) string {
	var out strings.Builder
	fmt.Fprintf(&out, "# fish completion for %s; generated from its command line\ncomplete -c %s -f\n", app.Name, app.Name)
	for _, c := range visibleCommands(app) {
		for _, child := range c.children {
			fmt.Fprintf(&out, "complete -c %s -n %s -a %s -d %s\n", app.Name, fishQuote(c.fishSubcommandCondition()), fishQuote(child.Name), fishQuote(child.Help))
		}
		if completer := c.argumentCompleter(); completer != "" {
			fmt.Fprintf(&out, "complete -c %s -n %s -a %s\n", app.Name, fishQuote(c.fishCommandCondition()), fishQuote("("+completer+")"))
		}
		for _, flag := range c.flags {
			out.WriteString(c.fishFlag(app.Name, flag))
		}
	}
	return out.String()
}

// fishSubcommandCondition returns a fish condition that is true if the user has typed c but none of
// its subcommands.
func (c command) fishSubcommandCondition() string {
	var names []string
	for _, child := range c.children {
		names = append(names, child.Name)
	}
	noSubcommand := "not __fish_seen_subcommand_from " + strings.Join(names, " ")
	if c.path == "" {
		return noSubcommand
	}
	return c.fishCommandCondition() + "; and " + noSubcommand
}

// fishCommandCondition returns a fish condition that is true if the user has typed c and its parent
// commands.
func (c command) fishCommandCondition() string {
	var conditions []string
	for name := range strings.FieldsSeq(c.path) {
		conditions = append(conditions, "__fish_seen_subcommand_from "+name)
	}
	return strings.Join(conditions, "; and ")
}

func (c command) fishFlag(program string, flag *kong.Flag) string {
	line := fmt.Sprintf("complete -c %s -l %s -d %s", program, flag.Name, fishQuote(flag.Help))
	if flag.Short != 0 {
		line += " -s " + string(flag.Short)
	}
	if c.path != "" {
		line += " -n " + fishQuote(c.fishCommandCondition())
	}
	switch {
	case !takesValue(flag):
	case takesFile(flag):
		line += " -r -F"
	case len(enumValues(flag)) > 0:
		line += " -x -a " + fishQuote(strings.Join(enumValues(flag), " "))
	default:
		line += " -x"
	}
	return line + "\n"
}

// fishQuote wraps text in single quotes. Unlike in POSIX shells, both backslashes and quotes must
// be escaped inside them.
func fishQuote(text string) string {
	return "'" + strings.NewReplacer(`\`, `\\`, "'", `\'`).Replace(text) + "'"
}
