// SPDX-License-Identifier: Apache-2.0

package clidoc

import (
	"slices"
	"strings"

	"github.com/alecthomas/kong"
)

// command is a visible subcommand, or the program itself if path is empty.
type command struct {
	path     string // for example "config check"
	node     *kong.Node
	flags    []*kong.Flag // the command's own flags, without inherited flags
	children []*kong.Node
}

// visibleCommands returns the program and all commands that are not hidden, with parents before
// their children.
func visibleCommands(app *kong.Application) []command {
	return collectCommands("", app.Node)
}

func collectCommands(path string, node *kong.Node) []command {
	c := command{path: path, node: node}
	for _, flag := range node.Flags {
		if !flag.Hidden {
			c.flags = append(c.flags, flag)
		}
	}
	commands := []command{c}
	for _, child := range node.Children {
		if !child.Hidden {
			commands[0].children = append(commands[0].children, child)
			commands = append(commands, collectCommands(strings.TrimSpace(path+" "+child.Name), child)...)
		}
	}
	return commands
}

// acceptedFlags returns the visible flags that c accepts, including inherited flags.
func (c command) acceptedFlags() []*kong.Flag {
	var flags []*kong.Flag
	for _, group := range c.node.AllFlags(true) {
		flags = append(flags, group...)
	}
	return flags
}

// flagSpellings returns the short and long forms of a flag, such as "-h" and "--help".
func flagSpellings(flag *kong.Flag) []string {
	long := "--" + flag.Name
	if flag.Short == 0 {
		return []string{long}
	}
	return []string{"-" + string(flag.Short), long}
}

// takesValue reports whether flag requires an argument.
func takesValue(flag *kong.Flag) bool { return !flag.IsBool() && !flag.IsCounter() }

// enumValues returns the non-empty values of an enum flag, or nil for other flags.
func enumValues(flag *kong.Flag) []string {
	if flag.Enum == "" {
		return nil
	}
	return slices.DeleteFunc(flag.EnumSlice(), func(value string) bool { return value == "" })
}

// takesFile reports whether the value of flag is the path of a file or directory.
func takesFile(flag *kong.Flag) bool {
	return takesValue(flag) && slices.Contains([]string{"FILE", "FOLDER"}, flag.PlaceHolder)
}

// placeholder returns the text that represents the value of flag in the documentation.
func placeholder(flag *kong.Flag) string {
	switch {
	case len(enumValues(flag)) > 0:
		return strings.Join(enumValues(flag), "|")
	case flag.PlaceHolder != "":
		return flag.PlaceHolder
	}
	return strings.ToUpper(flag.Name)
}

// argumentName returns the placeholder for a positional argument, followed by "..." if the argument
// can be repeated.
func argumentName(argument *kong.Positional) string {
	name := strings.ToUpper(argument.Name)
	if argument.Tag != nil && argument.Tag.PlaceHolder != "" {
		name = argument.Tag.PlaceHolder
	}
	if argument.IsCumulative() {
		name += " ..."
	}
	return name
}

// usage returns the synopsis of c, such as "omen replace-tpm [flags] HOST TPM". Optional arguments
// are in brackets.
func (c command) usage(program string) string {
	words := strings.Fields(program + " " + c.path)
	if len(c.children) > 0 {
		words = append(words, "COMMAND")
	}
	words = append(words, "[flags]")
	for _, argument := range c.node.Positional {
		if argument.Required {
			words = append(words, argumentName(argument))
		} else {
			words = append(words, "["+argumentName(argument)+"]")
		}
	}
	return strings.Join(words, " ")
}

// description returns the paragraphs that describe c, starting with its summary.
func (c command) description() []string {
	return paragraphs(c.node.Help + "\n\n" + c.node.Detail)
}

// paragraphs splits text at blank lines.
func paragraphs(text string) []string {
	return slices.DeleteFunc(strings.Split(text, "\n\n"), func(paragraph string) bool { return strings.TrimSpace(paragraph) == "" })
}

func isVerbatim(paragraph string) bool { return strings.HasPrefix(paragraph, " ") }

// flagName returns the spellings of flag and its placeholder, such as "-f, --file=FILE".
func flagName(flag *kong.Flag) string {
	name := strings.Join(flagSpellings(flag), ", ")
	if takesValue(flag) {
		name += "=" + placeholder(flag)
	}
	return name
}

// flagHelp returns the description of flag, including its default.
func flagHelp(flag *kong.Flag) string {
	if takesValue(flag) && flag.Default != "" {
		return flag.Help + " Default: " + flag.Default + "."
	}
	return flag.Help
}

// A commandGroup is a section in a list of commands.
type commandGroup struct {
	title    string
	commands []command
}

// groups returns the runnable commands below c. They are grouped in the order in which each group
// is first mentioned.
func (c command) groups() (groups []commandGroup) {
	for _, child := range collectCommands(c.path, c.node)[1:] {
		if len(child.children) > 0 {
			continue
		}
		title := "Commands"
		if group := child.node.ClosestGroup(); group != nil && c.path == "" {
			title = group.Title
		}
		i := slices.IndexFunc(groups, func(g commandGroup) bool { return g.title == title })
		if i < 0 {
			i = len(groups)
			groups = append(groups, commandGroup{title: title})
		}
		groups[i].commands = append(groups[i].commands, child)
	}
	return groups
}

// argumentCompleter returns the shell command that prints the candidates for c's first argument, or "".
// For an argument with the placeholder HOST, that is the program's hidden command complete-host.
func (c command) argumentCompleter() string {
	if len(c.node.Positional) == 0 {
		return ""
	}
	program := c.node
	for program.Parent != nil {
		program = program.Parent
	}
	name := "complete-" + strings.ToLower(c.node.Positional[0].Tag.PlaceHolder)
	if !slices.ContainsFunc(program.Children, func(child *kong.Node) bool { return child.Name == name }) {
		return ""
	}
	return program.Name + " " + name + " 2>/dev/null"
}
