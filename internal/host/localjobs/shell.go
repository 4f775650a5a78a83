// SPDX-License-Identifier: Apache-2.0

package localjobs

import (
	"path"
	"slices"
	"strings"

	"funlab.casa/omen/internal/util/shellscan"
)

// A shell is the state on which the meaning of a program's name depends.
type shell struct {
	dir       string
	variables map[string]string
	depth     int // of commands that are arguments of other commands
}

func newShell(dir, home string) shell {
	return shell{dir: dir, variables: map[string]string{"HOME": home, "PATH": defaultPath}}
}

func (sh shell) absolute(name string) string {
	if name == "~" || strings.HasPrefix(name, "~/") {
		return sh.variables["HOME"] + name[1:]
	}
	if path.IsAbs(name) {
		return name
	}
	return path.Join(sh.dir, name)
}

// wrappers run the program that follows their own arguments.
var wrappers = strings.Fields("chronic chrt command cronic env exec flock ionice nice nohup run-one runuser setsid " +
	"stdbuf sudo systemd-cat systemd-run taskset time timeout xargs")

// shells run the argument of -c as a script.
var shells = strings.Fields("bash dash flock runuser sh su")

func (s *search) searchScript(script string, sh shell) {
	const maxDepth = 8
	sh.depth++
	if sh.depth > maxDepth || !s.spend(len(script)+len(sh.variables)) {
		return
	}
	for _, command := range shellscan.Commands(script, sh.variables) {
		if command[0] == "cd" && len(command) > 1 {
			sh.dir = sh.absolute(command[len(command)-1])
			continue
		}
		for len(command) > 0 {
			command = s.searchCommand(command, sh)
		}
	}
}

// searchCommand records a command's program. If that is a wrapper, it returns the wrapped command.
func (s *search) searchCommand(command shellscan.Command, sh shell) (wrapped shellscan.Command) {
	s.addProgram(command[0], sh)
	name, args := path.Base(command[0]), command[1:]
	switch {
	case name == "run-parts":
		for _, arg := range args {
			for _, file := range s.listParts(sh.absolute(arg)) {
				s.add(file)
			}
		}
		return nil
	case !slices.Contains(shells, name) && !slices.Contains(wrappers, name):
		return nil
	}
	firstPath := slices.IndexFunc(args, isPath)
	for i, arg := range args {
		isScriptOption := arg == "--command" || (strings.HasPrefix(arg, "-") && !strings.HasPrefix(arg, "--") && strings.HasSuffix(arg, "c"))
		if slices.Contains(shells, name) && isScriptOption && i+1 < len(args) {
			s.searchScript(args[i+1], sh)
			return nil
		}
		// flock's first operand is the file to lock, which is often the script itself.
		isLockFile := name == "flock" && i == firstPath
		isUser := i > 0 && args[i-1] == "-u" // such as git, which is a program too
		if slices.Contains(wrappers, name) && !isLockFile && !isUser && s.addProgram(arg, sh) {
			return args[i:]
		}
	}
	return nil
}

func isPath(word string) bool { return strings.Contains(word, "/") }

// addProgram records the executable that a name stands for, and reports whether there is one.
func (s *search) addProgram(name string, sh shell) bool {
	if isPath(name) {
		return s.add(sh.absolute(name))
	}
	const maxDirs = 32
	dirs := strings.SplitN(sh.variables["PATH"], ":", maxDirs)
	return slices.ContainsFunc(dirs, func(dir string) bool { return s.add(sh.absolute(dir) + "/" + name) })
}
