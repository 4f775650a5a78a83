// SPDX-License-Identifier: Apache-2.0

package allowlist

import (
	"path"
	"slices"
	"strings"

	"funlab.casa/omen/internal/util/lazyregexp"
	"funlab.casa/omen/internal/util/shellscan"
)

// A maintainer script may run a program as soon as it has copied it, before the host could name the copy. This
// file finds such copies in the script's text.

const (
	// maxCopyCommands limits the work for one package, because each source is compared with every program.
	maxCopyCommands = 200
	// maxCopies keeps a package that copies a large tree from filling its hosts' policies.
	maxCopies = 1000
)

// A copyCommand copies the files that match source to target.
type copyCommand struct{ source, target string }

// findCopyCommands returns the calls that give a file a further path, if their directories are absolute and known.
func findCopyCommands(script string) (found []copyCommand) {
	for _, command := range shellscan.Commands(script, map[string]string{"DPKG_ROOT": ""}) {
		if !isCopy(command) {
			continue
		}
		sources, target := splitOperands(command[1:])
		for _, source := range sources {
			c := newCopyCommand(source, target)
			if isKnownPath(c.source) && isKnownPath(c.target) {
				found = append(found, c)
			}
		}
	}
	return found
}

var symbolicOption = lazyregexp.New(`^(?:-\w*s\w*|--symbolic)$`)

// isCopy includes a hard link, which IMA logs under its own path.
func isCopy(command shellscan.Command) bool {
	name := path.Base(command[0])
	if name == "ln" {
		return !slices.ContainsFunc(command, symbolicOption.MatchString)
	}
	return slices.Contains([]string{"cp", "install", "mv", "ucf"}, name)
}

// newCopyCommand takes "cp /a/$name /b/$name" for a copy of any file in /a to /b.
func newCopyCommand(source, target string) copyCommand {
	if path.Base(source) == shellscan.Unknown && path.Base(target) == shellscan.Unknown {
		return copyCommand{path.Join(path.Dir(source), "*"), path.Dir(target)}
	}
	return copyCommand{path.Clean(source), path.Clean(target)}
}

// splitOperands may return an option's value as a source. That value names no program.
func splitOperands(args []string) (sources []string, target string) {
	if i := slices.Index(args, "-t"); i >= 0 && i+1 < len(args) {
		return slices.Concat(args[:i], args[i+2:]), args[i+1]
	}
	operands := slices.DeleteFunc(slices.Clone(args), func(arg string) bool { return strings.HasPrefix(arg, "-") })
	if len(operands) == 0 {
		return nil, ""
	}
	last := len(operands) - 1
	return operands[:last], operands[last]
}

func isKnownPath(name string) bool {
	return path.IsAbs(name) && !strings.Contains(name, shellscan.Unknown)
}

// targetsOf returns the paths that the command may give to a program. Only the host knows whether the target
// is an existing directory, so it returns both possibilities.
func (c copyCommand) targetsOf(program string) []string {
	source := LoggedPath(c.source)
	for ancestor := program; path.IsAbs(ancestor) && ancestor != "/"; ancestor = path.Dir(ancestor) {
		if isMatch, _ := path.Match(source, ancestor); isMatch || source == ancestor { // an invalid pattern is a plain name
			rest := strings.TrimPrefix(program, ancestor)
			return []string{path.Join(c.target, rest), path.Join(c.target, path.Base(ancestor), rest)}
		}
	}
	return nil
}

// addCopies also allows each program under the paths to which the commands copy it.
func (l List) addCopies(commands []copyCommand, layout Layout) {
	if len(commands) == 0 {
		return
	}
	programs := l.sorted() // and the copies so far, which a later command may copy again
	limit := len(l) + maxCopies
	for _, command := range commands[:min(len(commands), maxCopyCommands)] {
		for _, e := range programs {
			for _, target := range command.targetsOf(e.Path) {
				if len(l) >= limit {
					return
				}
				before := len(l)
				_ = l.Add(e.Digest, layout.Paths(target)...) // no policy can allow a path that Add rejects
				if len(l) > before {
					programs = append(programs, Entry{Path: LoggedPath(target), Digest: e.Digest})
				}
			}
		}
	}
}
