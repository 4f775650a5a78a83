// SPDX-License-Identifier: Apache-2.0

package doctest

import (
	"fmt"
	"go/ast"
	"go/parser"
	"go/token"
	"io/fs"
	"maps"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"
)

// goFiles parses the wanted files below these folders. The key is the path from the root.
func goFiles(t *testing.T, wanted func(path string) bool, folders ...string) map[string]*ast.File {
	t.Helper()
	files := map[string]*ast.File{}
	for _, folder := range folders {
		err := filepath.WalkDir(filepath.Join(root, folder), func(path string, _ fs.DirEntry, err error) error {
			if name := strings.TrimPrefix(path, root+"/"); err == nil && strings.HasSuffix(name, ".go") && wanted(name) {
				files[name], err = parser.ParseFile(token.NewFileSet(), path, nil, parser.SkipObjectResolution)
			}
			return err
		})
		if err != nil {
			t.Fatal(err)
		}
	}
	return files
}

func isProduct(path string) bool {
	return !strings.HasSuffix(path, "_test.go") && !strings.HasPrefix(path, "install/internal/") && !strings.Contains(path, "/plaintest/")
}

// literal returns the text of a string literal, and "" for any other node.
func literal(n ast.Node) string {
	if lit, is := n.(*ast.BasicLit); is && lit.Kind == token.STRING {
		text, _ := strconv.Unquote(lit.Value) // the parser has accepted it
		return text
	}
	return ""
}

// literals returns all texts below a node.
func literals(node ast.Node) (texts []string) {
	for n := range ast.Preorder(node) {
		if text := literal(n); text != "" {
			texts = append(texts, text)
		}
	}
	return texts
}

// TestHintsNeedNoPage: what a program says is enough, or names a manual page: these pages
// are not on the hosts.
func TestHintsNeedNoPage(t *testing.T) {
	texts := 0
	for path, file := range goFiles(t, isProduct, "cmd", "internal", "install", "issuer", "attest") {
		for _, text := range literals(file) {
			if texts++; strings.Contains(text, "docs/") || strings.Contains(text, ".md") {
				t.Errorf("%s: %q", path, text)
			}
		}
	}
	if texts < 1000 {
		t.Errorf("only %d texts were looked at", texts)
	}
}

// hintsFile says which tests execute the commands that the product names.
const hintsFile = "internal/doctest/hints.txt"

// A mention is a command that a file of the product names.
type mention struct{ file, command string }

// TestHintsAreExecuted holds hints.txt against the product and against the tests. A new hint fails
// here until somebody has written down which test executes it.
func TestHintsAreExecuted(t *testing.T) {
	found := mentions(goFiles(t, isProduct, "cmd", "internal", "install", "issuer", "attest", "plugin"))
	tests := testTexts(goFiles(t, func(path string) bool { return strings.HasSuffix(path, "_test.go") }, "cmd", "internal/admin", "internal/doctor", "test"))
	listed := map[mention]int{}
	for line := range strings.Lines(page(t, hintsFile)) {
		if line = strings.TrimSpace(line); line == "" || line[0] == '#' {
			continue
		}
		m, times, by := readHintLine(t, line)
		listed[m] += times
		if err := executes(tests, by, m.command); err != nil {
			t.Errorf("%s: %s: %v", hintsFile, line, err)
		}
	}
	for _, difference := range differences(found, listed) {
		t.Errorf("%s: %s", hintsFile, difference)
	}
}

func readHintLine(t *testing.T, line string) (m mention, times int, by string) {
	t.Helper()
	cells := regexp.MustCompile(`^(\S+) +\| (.+?) +\| (\d+) \| (.+)$`).FindStringSubmatch(line)
	if cells == nil {
		t.Fatalf("%s: %q is not FILE | COMMAND | TIMES | TESTS", hintsFile, line)
	}
	times, _ = strconv.Atoi(cells[3]) // they are digits
	return mention{cells[1], cells[2]}, times, cells[4]
}

// differences says which lines to add and which to take away.
func differences(found, listed map[mention]int) (lines []string) {
	all := maps.Clone(found)
	maps.Copy(all, listed)
	for m := range all {
		if more := found[m] - listed[m]; more > 0 {
			lines = append(lines, fmt.Sprintf("have a test execute the new hint, and add: %s | %s | %d | TEST", m.file, m.command, more))
		} else if more < 0 {
			lines = append(lines, fmt.Sprintf("%s names %s %d times, not %d", m.file, m.command, found[m], listed[m]))
		}
	}
	slices.Sort(lines)
	return lines
}

// executes returns an error unless the text is no hint, or each of these functions spells the command.
func executes(tests map[string]string, by, command string) error {
	if strings.HasPrefix(by, "no hint: ") {
		return nil
	}
	for name := range strings.FieldsSeq(by) {
		text, exists := tests[name]
		if !exists {
			return fmt.Errorf("there is no function %s", name)
		}
		if command != computed && !strings.Contains(text, command) {
			return fmt.Errorf("%s does not spell %q", name, command)
		}
	}
	return nil
}

// testTexts returns the texts of each function, with those of the package's constants that it uses.
// The key is like e2e.hintsForKeys.
func testTexts(files map[string]*ast.File) map[string]string {
	constants, texts := map[string]string{}, map[string]string{}
	key := func(path string, name *ast.Ident) string { return filepath.Base(filepath.Dir(path)) + "." + name.Name }
	for path, file := range files {
		for _, spec := range constantsOf(file) {
			constants[key(path, spec.Names[0])] = strings.Join(literals(spec), "\n")
		}
	}
	for path, file := range files {
		for _, declaration := range file.Decls {
			if function, is := declaration.(*ast.FuncDecl); is {
				used := literals(function)
				for n := range ast.Preorder(function) {
					if name, is := n.(*ast.Ident); is {
						used = append(used, constants[key(path, name)])
					}
				}
				texts[key(path, function.Name)] += strings.Join(used, "\n")
			}
		}
	}
	return texts
}

func constantsOf(file *ast.File) (specs []*ast.ValueSpec) {
	for _, declaration := range file.Decls {
		if group, is := declaration.(*ast.GenDecl); is && group.Tok == token.CONST {
			for _, spec := range group.Specs {
				specs = append(specs, spec.(*ast.ValueSpec))
			}
		}
	}
	return specs
}

// Commands are found by their first word, and by the second where a program has many. Any other
// program is found if plain.Command makes the command.
const (
	withVerbs = `bao (?:audit|auth|delete|kv|list|login|namespace|operator|patch|plugin|policy|read|secrets|status|token|write)|systemctl [a-z-]+`
	others    = `apt-get|chattr|chmod|chown|df|dnf|fuser|journalctl|keylime_tenant -c|keylime_upgrade_config|ln|man|mkdir|namei|openssl|realpath|restorecon|rm|` +
		`ssh-(?:add|copy-id|keygen|keyscan)|sudo omen-agent|swapoff|systemd-(?:analyze|creds|run)|timedatectl|tpm2_[a-z]+|useradd|usermod|visudo`
)

// computed stands for a call of plain.Command whose first word is not a literal.
const computed = "…"

// mentions counts the commands that each file names.
func mentions(files map[string]*ast.File) map[mention]int {
	pattern := regexp.MustCompile(`(?:^|[\s(])(omen (?:` + verbs(files["cmd/omen/cli.go"]) + `)|omen-agent (?:` + verbs(files["cmd/omen-agent/cli.go"]) + `)|` +
		withVerbs + `|` + others + `)(?:$|[\s,.;:)])`)
	found := map[mention]int{}
	for path, file := range files {
		ast.Inspect(file, func(n ast.Node) bool {
			commands, deeper := commandsIn(n, pattern)
			for _, command := range commands {
				found[mention{path, command}]++
			}
			return deeper && filepath.Base(path) != "manual.go"
		})
	}
	return found
}

// verbs returns the commands of a program as a pattern: JoinLine is join-line.
func verbs(cli *ast.File) string {
	all := []string{"--help", "config"}
	for n := range ast.Preorder(cli) {
		if field, is := n.(*ast.Field); is && field.Tag != nil && strings.Contains(field.Tag.Value, `cmd:""`) {
			all = append(all, strings.ToLower(regexp.MustCompile(`([a-z])([A-Z])`).ReplaceAllString(field.Names[0].Name, "$1-$2")))
		}
	}
	return strings.Join(all, "|")
}

// forFiles matches scripts that the product runs itself, and comments that it writes into files.
var forFiles = regexp.MustCompile(`^# |>/dev/null|"\$`)

// commandsIn returns the commands of one node, and whether those below it may have more. Texts of
// --help and of doctor --list are no hints.
func commandsIn(node ast.Node, pattern *regexp.Regexp) (commands []string, deeper bool) {
	switch n := node.(type) {
	case *ast.Field:
		return nil, false
	case *ast.FuncDecl:
		return nil, n.Name.Name != "Help"
	case *ast.KeyValueExpr:
		return nil, !slices.Contains([]string{"Asks", "Description", "HelpDescription"}, fmt.Sprint(n.Key))
	case *ast.CallExpr:
		if called, is := n.Fun.(*ast.SelectorExpr); is && fmt.Sprint(called.X, ".", called.Sel) == "plain.Command" {
			return []string{commandOf(n.Args, pattern)}, false
		}
	}
	if text := literal(node); strings.Contains(text, " ") && !forFiles.MatchString(text) {
		for _, found := range pattern.FindAllStringSubmatch(strings.ReplaceAll(text, "\n", "\n "), -1) {
			commands = append(commands, found[1])
		}
	}
	return commands, true
}

// commandOf returns the command that plain.Command makes of these words.
func commandOf(words []ast.Expr, pattern *regexp.Regexp) string {
	first := literal(words[0])
	if first == "" {
		return computed
	}
	if found := pattern.FindStringSubmatch(first + " " + literal(words[min(1, len(words)-1)])); found != nil {
		return found[1]
	}
	return first
}
