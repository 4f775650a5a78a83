// SPDX-License-Identifier: Apache-2.0

package clidoc

import (
	"fmt"
	"strings"

	"github.com/alecthomas/kong"

	"funlab.casa/omen/internal/util/termwrap"
)

const (
	helpWidth = 80
	// maxNameWidth limits the left column of a list. A longer name gets a line of its own.
	maxNameWidth = 24
)

// help returns the text that --help prints for node.
func help(app *kong.Application, node *kong.Node) string {
	c := collectCommands(commandPath(node), node)[0]
	var w helpWriter
	fmt.Fprintf(&w, "Usage: %s\n", c.usage(app.Name))
	for _, paragraph := range c.description() {
		if !isVerbatim(paragraph) {
			paragraph = strings.Join(termwrap.Fill(paragraph, helpWidth), "\n")
		}
		fmt.Fprintf(&w, "\n%s\n", paragraph)
	}
	w.writeCommands(c.groups())
	w.writeList("Arguments", argumentEntries(node))
	w.writeList("Flags", flagEntries(c.flags))
	if c.path != "" {
		w.writeList("Global flags", flagEntries(visibleCommands(app)[0].flags))
	}
	w.writeExamples(Examples(app.Name, node))
	if len(c.children) > 0 {
		fmt.Fprintf(&w, "\nRun \"%s COMMAND\" for a command's flags and examples.\n", strings.TrimSpace(app.Name+" help "+c.path))
		fmt.Fprintf(&w, "Run \"man %s\" for exit codes, environment variables and files.\n", app.Name)
	}
	return w.String()
}

// commandPath returns the names that lead to node, such as "config check". Unlike kong's Path
// method, it omits aliases.
func commandPath(node *kong.Node) string {
	if node == nil || node.Parent == nil {
		return ""
	}
	return strings.TrimSpace(commandPath(node.Parent) + " " + node.Name)
}

func argumentEntries(node *kong.Node) (entries []Entry) {
	for _, argument := range node.Positional {
		entries = append(entries, Entry{argumentName(argument), argument.Help})
	}
	return entries
}

func flagEntries(flags []*kong.Flag) (entries []Entry) {
	for _, flag := range flags {
		entries = append(entries, Entry{flagName(flag), flagHelp(flag)})
	}
	return entries
}

// helpWriter accumulates help text for an 80-column terminal.
type helpWriter struct{ strings.Builder }

// writeCommands lists the commands of each group. All groups get the same column width.
func (w *helpWriter) writeCommands(groups []commandGroup) {
	entries := make([][]Entry, len(groups))
	width := 0
	for i, group := range groups {
		for _, c := range group.commands {
			entries[i] = append(entries[i], Entry{c.path, c.node.Help})
		}
		width = max(width, nameWidth(entries[i]))
	}
	for i, group := range groups {
		w.writeColumns(group.title, entries[i], width)
	}
}

func (w *helpWriter) writeList(title string, entries []Entry) {
	if len(entries) > 0 {
		w.writeColumns(title, entries, nameWidth(entries))
	}
}

func nameWidth(entries []Entry) (width int) {
	for _, e := range entries {
		if len(e.Name) <= maxNameWidth {
			width = max(width, len(e.Name))
		}
	}
	return width
}

func (w *helpWriter) writeColumns(title string, entries []Entry, width int) {
	const indent = "  "
	fmt.Fprintf(w, "\n%s:\n", title)
	for _, e := range entries {
		name := e.Name
		if len(name) > width {
			fmt.Fprintln(w, indent+name)
			name = ""
		}
		for _, line := range termwrap.Fill(e.Text, helpWidth-width-2*len(indent)) {
			fmt.Fprintf(w, "%s%-*s%s%s\n", indent, width, name, indent, line)
			name = ""
		}
	}
}

func (w *helpWriter) writeExamples(examples []Example) {
	if len(examples) == 0 {
		return
	}
	fmt.Fprintln(w, "\nExamples:")
	for _, line := range exampleLines(examples) {
		fmt.Fprintln(w, strings.TrimRight("  "+line, " "))
	}
}
