// SPDX-License-Identifier: Apache-2.0

package clidoc

import (
	"fmt"
	"strings"

	"github.com/alecthomas/kong"
)

// Zsh returns the zsh completion script for app, to be installed in a directory of $fpath.
func Zsh(app *kong.Application) string {
	var out strings.Builder
	fmt.Fprintf(&out, "#compdef %s\n# generated from the command line of %s\n", app.Name, app.Name)
	for _, c := range visibleCommands(app) {
		out.WriteString(c.zshFunction(app.Name))
	}
	fmt.Fprintf(&out, "\n_%s \"$@\"\n", shellIdentifier(app.Name))
	return out.String()
}

// zshFunction returns the definition of the zsh function that completes c.
func (c command) zshFunction(program string) string {
	name := shellIdentifier(program + " " + c.path)
	name = strings.TrimRight(name, "_")
	var specs []string
	for _, flag := range c.acceptedFlags() {
		specs = append(specs, zshFlagSpecs(flag)...)
	}
	// One spec covers all positional arguments, because zsh rejects a second "*" spec.
	if completer := c.argumentCompleter(); completer != "" {
		specs = append(specs, shellQuote("*: :{compadd -- $("+completer+")}"))
	} else if len(c.node.Positional) > 0 {
		specs = append(specs, shellQuote("*: :"))
	}
	var out strings.Builder
	fmt.Fprintf(&out, "\n_%s() {\n    local curcontext=\"$curcontext\" state line\n    typeset -A opt_args\n", name)
	if len(c.children) == 0 {
		fmt.Fprintf(&out, "    _arguments -s %s\n}\n", strings.Join(specs, " \\\n        "))
		return out.String()
	}
	specs = append(specs, shellQuote("1: :->command"), shellQuote("*:: :->rest"))
	fmt.Fprintf(&out, "    _arguments -s -C %s\n    case $state in\n    command)\n        local -a commands=(\n", strings.Join(specs, " \\\n        "))
	for _, child := range c.children {
		fmt.Fprintf(&out, "            %s\n", shellQuote(strings.ReplaceAll(child.Name, ":", `\:`)+":"+child.Help))
	}
	out.WriteString("        )\n        _describe command commands\n        ;;\n    rest)\n        case $line[1] in\n")
	for _, child := range c.children {
		fmt.Fprintf(&out, "        %s) _%s_%s ;;\n", child.Name, name, shellIdentifier(child.Name))
	}
	out.WriteString("        esac\n        ;;\n    esac\n}\n")
	return out.String()
}

// zshFlagSpecs returns an _arguments spec for each spelling of flag.
func zshFlagSpecs(flag *kong.Flag) []string {
	help := strings.NewReplacer(`[`, `\[`, `]`, `\]`).Replace(flag.Help)
	value := ""
	switch {
	case !takesValue(flag):
	case takesFile(flag):
		value = ":" + flag.PlaceHolder + ":_files"
	case len(enumValues(flag)) > 0:
		value = ":" + flag.Name + ":(" + strings.Join(enumValues(flag), " ") + ")"
	default:
		value = ":" + strings.ReplaceAll(placeholder(flag), ":", `\:`) + ": "
	}
	repeatPrefix := ""
	if flag.IsCumulative() {
		repeatPrefix = "*"
	}
	var specs []string
	for _, spelling := range flagSpellings(flag) {
		if value != "" && strings.HasPrefix(spelling, "--") {
			spelling += "="
		}
		specs = append(specs, shellQuote(repeatPrefix+spelling+"["+help+"]"+value))
	}
	return specs
}
