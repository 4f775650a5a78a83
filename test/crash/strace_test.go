// SPDX-License-Identifier: Apache-2.0

package crash

import (
	"fmt"
	"path"
	"slices"
	"strconv"
	"strings"
)

// A call is one system call, parsed from the output of strace -y -xx.
type call struct {
	name        string
	ordinal     int      // 1-based position among calls with the same name
	args        []string // unquoted strings, with file descriptors replaced by paths
	returnValue int      // -1 if the call failed or did not return
	errno       string   // error name, or "?" if the call did not return
	root        string   // host's root directory, which String trims from paths
}

// isRuntimeWakeup reports whether c operates on the eventfd with which the Go runtime wakes its
// threads.
func (c call) isRuntimeWakeup() bool {
	return len(c.args) > 0 && strings.HasSuffix(c.args[0], ":[eventfd]")
}

// parseStraceLog parses the strace log of a single thread.
func parseStraceLog(log string) ([]call, error) {
	var calls []call
	count := map[string]int{}
	for line := range strings.Lines(log) {
		line = strings.TrimSuffix(line, "\n")
		if strings.HasPrefix(line, "+++") || strings.HasPrefix(line, "---") {
			continue
		}
		c, err := parseCall(line)
		if err != nil {
			return nil, fmt.Errorf("strace: %w: %.200s", err, line)
		}
		count[c.name]++
		c.ordinal = count[c.name]
		calls = append(calls, c)
	}
	return calls, nil
}

func parseCall(line string) (call, error) {
	name, rest, ok := strings.Cut(line, "(")
	if !ok {
		return call{}, fmt.Errorf("not a system call")
	}
	c := call{name: name, returnValue: -1, errno: "?"}
	args, rest, err := splitArguments(rest)
	if err != nil {
		return c, err
	}
	for _, arg := range args {
		decoded, err := decodeArgument(arg)
		if err != nil {
			return c, err
		}
		c.args = append(c.args, decoded)
	}
	_, outcome, _ := strings.Cut(rest, "= ")
	fields := strings.Fields(outcome)
	if len(fields) == 0 || fields[0] == "?" {
		return c, nil
	}
	digits, _, _ := strings.Cut(fields[0], "<")
	c.returnValue, err = strconv.Atoi(digits)
	if err != nil {
		return c, err
	}
	c.errno = ""
	if c.returnValue < 0 && len(fields) > 1 {
		c.errno = fields[1]
	}
	return c, nil
}

// splitArguments splits an argument list at the commas outside brackets. Quotes need no handling,
// because -xx hex-encodes every byte of a string.
func splitArguments(text string) (args []string, rest string, err error) {
	depth, start := 0, 0
	for i := range len(text) {
		switch text[i] {
		case '{', '[', '(', '<':
			depth++
		case '}', ']', '>':
			depth--
		case ')':
			if depth == 0 {
				return append(args, strings.TrimSpace(text[start:i])), text[i+1:], nil
			}
			depth--
		case ',':
			if depth == 0 {
				args = append(args, strings.TrimSpace(text[start:i]))
				start = i + 1
			}
		}
	}
	return nil, "", fmt.Errorf("unterminated argument list")
}

// decodeArgument unquotes a string argument, and replaces a file descriptor with its path.
func decodeArgument(arg string) (string, error) {
	if strings.HasPrefix(arg, `"`) {
		return unhex(strings.Trim(arg, `"`))
	}
	if i := strings.IndexByte(arg, '<'); i >= 0 && !strings.Contains(arg[:i], "=") {
		end := strings.LastIndexByte(arg, '>')
		if end < i {
			return "", fmt.Errorf("descriptor %q", arg)
		}
		return unhex(arg[i+1 : strings.IndexByte(arg, '>')])
	}
	return arg, nil
}

func unhex(text string) (string, error) {
	if !strings.Contains(text, `\x`) {
		return text, nil
	}
	out := make([]byte, 0, len(text)/4)
	for len(text) > 0 {
		if len(text) < 4 || text[:2] != `\x` {
			return "", fmt.Errorf("not hexadecimal: %.20q", text)
		}
		b, err := strconv.ParseUint(text[2:4], 16, 8)
		if err != nil {
			return "", err
		}
		out = append(out, byte(b))
		text = text[4:]
	}
	return string(out), nil
}

// paths returns the absolute paths that c operated on, as they were at the time of the call.
// Relative names are resolved against their directory file descriptor.
func (c call) paths() []string {
	resolve := func(dir, name string) string {
		if path.IsAbs(name) {
			return path.Clean(name)
		}
		return path.Join(dir, name)
	}
	switch c.name {
	case "openat", "openat2", "mkdirat", "unlinkat", "fchownat", "fchmodat", "newfstatat":
		return []string{resolve(c.args[0], c.args[1])}
	case "symlinkat":
		return []string{resolve(c.args[1], c.args[2])}
	case "renameat", "renameat2", "linkat":
		return []string{resolve(c.args[0], c.args[1]), resolve(c.args[2], c.args[3])}
	case "mkdir", "unlink", "rmdir":
		return []string{c.args[0]}
	case "symlink":
		return []string{c.args[1]}
	case "rename", "link":
		return []string{c.args[0], c.args[1]}
	default: // the first argument is a file descriptor
		return []string{c.args[0]}
	}
}

// isUnder reports whether c operates on root or a file under it.
func (c call) isUnder(root string) bool {
	for _, name := range c.paths() {
		if name == root || strings.HasPrefix(name, root+"/") {
			return true
		}
	}
	return false
}

// mutates reports whether c changes the file system if it succeeds. Opening without O_CREAT does
// not count. Neither does fsync, which only affects what survives a power loss.
func (c call) mutates() bool {
	if c.name == "openat" || c.name == "openat2" {
		return strings.Contains(strings.Join(c.args[2:], ","), "O_CREAT")
	}
	return !c.isSync()
}

// isSync reports whether c is fsync or fdatasync.
func (c call) isSync() bool { return c.name == "fsync" || c.name == "fdatasync" }

// lastMatchIn returns the last call of another run that has the same name and files as c. It returns
// c if there is no such call.
func (c call) lastMatchIn(calls []call) call {
	for _, other := range slices.Backward(calls) {
		if other.name == c.name && other.hostPaths() == c.hostPaths() {
			return other
		}
	}
	return c
}

// hostPaths lists the paths of c, relative to the host's root.
func (c call) hostPaths() string {
	return strings.ReplaceAll(strings.Join(c.paths(), ", "), c.root, "")
}

// String describes c for failure messages.
func (c call) String() string { return fmt.Sprintf("%s %d (%s)", c.name, c.ordinal, c.hostPaths()) }
