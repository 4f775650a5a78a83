// SPDX-License-Identifier: Apache-2.0

package clidoc

import (
	"fmt"
	"strings"

	"github.com/alecthomas/kong"
)

// Bash returns the bash completion script for app. The script requires only bash 4.
func Bash(app *kong.Application) string {
	commands := visibleCommands(app)
	var out strings.Builder
	fmt.Fprintf(&out, bashHead, app.Name, shellIdentifier(app.Name), strings.Join(flagsWithValue(commands), "|"))
	for _, c := range commands[1:] {
		fmt.Fprintf(&out, "        %s) command=%s ;;\n", shellQuote(c.path), shellQuote(c.path))
	}
	out.WriteString("        esac\n    done\n    case \"$command $before\" in\n")
	for _, c := range commands {
		for _, flag := range c.flags {
			out.WriteString(bashValueCase(c, flag))
		}
	}
	out.WriteString("    esac\n    case \"$command\" in\n")
	for _, c := range commands {
		words := shellQuote(strings.Join(c.completionWords(), " "))
		if completer := c.argumentCompleter(); completer != "" {
			words += `" $(` + completer + `)"`
		}
		fmt.Fprintf(&out, "    %s) words=%s ;;\n", shellQuote(c.path), words)
	}
	fmt.Fprintf(&out, bashTail, app.Name, shellIdentifier(app.Name))
	return out.String()
}

// bashHead is the format string for the start of the completion script. Its arguments are:
//
//   - %[1]s, the program name
//   - %[2]s, the program name as a shell identifier
//   - %[3]s, a pattern that matches the flags that take a value, so that the script does not
//     mistake the value for a command
const bashHead = `# bash completion for %[1]s; generated from its command line
_%[2]s() {
    local word=${COMP_WORDS[COMP_CWORD]} before=${COMP_WORDS[COMP_CWORD-1]} command='' words='' i
    COMPREPLY=()
    # readline takes = for a word.
    if [[ $word == '=' ]]; then
        word=''
    elif [[ $before == '=' ]]; then
        before=${COMP_WORDS[COMP_CWORD-2]}
    fi
    for ((i = 1; i < COMP_CWORD; i++)); do
        case "${COMP_WORDS[i]}" in
        %[3]s)
            [[ ${COMP_WORDS[i+1]} == '=' ]] && ((i++))
            ((i++))
            continue
            ;;
        esac
        case "${command:+$command }${COMP_WORDS[i]}" in
`

const bashTail = `    esac
    mapfile -t COMPREPLY < <(compgen -W "$words" -- "$word")
} &&
    complete -F _%[2]s %[1]s
`

func bashValueCase(c command, flag *kong.Flag) string {
	var action string
	switch {
	case !takesValue(flag):
		return ""
	case takesFile(flag):
		action = "compopt -o filenames; mapfile -t COMPREPLY < <(compgen -f -- \"$word\")"
	case len(enumValues(flag)) > 0:
		action = "mapfile -t COMPREPLY < <(compgen -W " + shellQuote(strings.Join(enumValues(flag), " ")) + " -- \"$word\")"
	default:
		action = ":"
	}
	var patterns []string
	for _, spelling := range flagSpellings(flag) {
		pattern := shellQuote(c.path + " " + spelling)
		if c.path == "" { // global flags apply to every command
			pattern = "*" + shellQuote(" "+spelling)
		}
		patterns = append(patterns, pattern)
	}
	return fmt.Sprintf("    %s)\n        %s\n        return\n        ;;\n", strings.Join(patterns, "|"), action)
}

// completionWords returns the candidates that can follow c: its subcommands, then its flags.
func (c command) completionWords() []string {
	var words []string
	for _, child := range c.children {
		words = append(words, child.Name)
	}
	for _, flag := range c.acceptedFlags() {
		words = append(words, flagSpellings(flag)...)
	}
	return words
}

// flagsWithValue returns all spellings of the flags that take a value, without duplicates.
func flagsWithValue(commands []command) []string {
	var spellings []string
	seen := map[string]bool{}
	for _, c := range commands {
		for _, flag := range c.flags {
			for _, spelling := range flagSpellings(flag) {
				if takesValue(flag) && !seen[spelling] {
					seen[spelling] = true
					spellings = append(spellings, spelling)
				}
			}
		}
	}
	return spellings
}

// shellIdentifier converts name so that it can be part of a shell function name.
func shellIdentifier(name string) string {
	return strings.NewReplacer("-", "_", " ", "_").Replace(name)
}

// shellQuote wraps text in single quotes for use as one shell word.
func shellQuote(text string) string { return "'" + strings.ReplaceAll(text, "'", `'\''`) + "'" }
