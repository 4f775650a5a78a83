// SPDX-License-Identifier: Apache-2.0

package doclint

import (
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"
	"unicode"
)

// repoRoot is the repository, seen from this package.
const repoRoot = "../.."

// readFile reads a file of the repository.
func readFile(t *testing.T, name string) string {
	t.Helper()
	text, err := os.ReadFile(filepath.Join(repoRoot, name))
	if err != nil {
		t.Fatal(err)
	}
	return string(text)
}

// findSection is the part of a page below a heading, up to the next one of its
// level or a higher one.
func findSection(t *testing.T, text, heading string) string {
	t.Helper()
	level := strings.IndexFunc(heading, func(r rune) bool { return r != '#' })
	_, rest, found := strings.Cut("\n"+text, "\n"+heading+"\n")
	if !found {
		t.Fatalf("no heading %q", heading)
	}
	end := regexp.MustCompile(`(?m)^#{1,` + strconv.Itoa(level) + `} `).FindStringIndex(blankCodeBlocks(rest))
	if end == nil {
		return rest
	}
	return rest[:end[0]]
}

var codeBlock = regexp.MustCompile("(?ms)^ *```.*?^ *```[ \t]*$")

// blankCodeBlocks replaces code blocks by spaces, so that positions stay what they
// are.
func blankCodeBlocks(text string) string {
	return codeBlock.ReplaceAllStringFunc(text, func(block string) string {
		b := []byte(block)
		for i := range b {
			if b[i] != '\n' {
				b[i] = ' '
			}
		}
		return string(b)
	})
}

// tableRows are the rows of all tables in text, each as its cells. Head and rule
// lines are among them.
func tableRows(text string) [][]string {
	var found [][]string
	for line := range strings.Lines(blankCodeBlocks(text)) {
		line = strings.TrimSpace(line)
		if !strings.HasPrefix(line, "|") {
			continue
		}
		line = strings.ReplaceAll(strings.Trim(line, "|"), `\|`, "\x00")
		var cells []string
		for cell := range strings.SplitSeq(line, "|") {
			cells = append(cells, strings.TrimSpace(strings.ReplaceAll(cell, "\x00", "|")))
		}
		found = append(found, cells)
	}
	return found
}

var codeSpan = regexp.MustCompile("`([^`]+)`")

// codeSpans are the words of a cell that stand in code marks.
func codeSpans(cell string) []string {
	var found []string
	for _, match := range codeSpan.FindAllStringSubmatch(cell, -1) {
		found = append(found, match[1])
	}
	return found
}

// findRow is the row whose first cell has word in code marks, nil without one.
func findRow(text, key string) []string {
	for _, row := range tableRows(text) {
		if slices.Contains(codeSpans(row[0]), key) {
			return row
		}
	}
	return nil
}

// markdownFiles are all Markdown files of the repository.
func markdownFiles(t *testing.T) []string {
	t.Helper()
	var found []string
	err := filepath.WalkDir(repoRoot, func(path string, d fs.DirEntry, err error) error {
		if err != nil {
			return err
		}
		hidden := strings.HasPrefix(d.Name(), ".") && path != repoRoot
		if d.IsDir() && (hidden || d.Name() == "testdata") {
			return filepath.SkipDir
		}
		if strings.HasSuffix(path, ".md") {
			found = append(found, path)
		}
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}
	return found
}

var markdownLink = regexp.MustCompile(`\]\(([^)\s]+)\)`)

// TestInternalLinksResolve: every link within the repository leads to a file, and to a heading
// that is in it.
func TestInternalLinksResolve(t *testing.T) {
	for _, path := range markdownFiles(t) {
		text, err := os.ReadFile(path)
		if err != nil {
			t.Fatal(err)
		}
		prose := codeSpan.ReplaceAllString(blankCodeBlocks(string(text)), "")
		for _, match := range markdownLink.FindAllStringSubmatch(prose, -1) {
			if !strings.Contains(match[1], "://") {
				checkLink(t, path, match[1])
			}
		}
	}
}

func checkLink(t *testing.T, from, to string) {
	t.Helper()
	name, anchor, _ := strings.Cut(to, "#")
	target := from
	if name != "" {
		target = filepath.Join(filepath.Dir(from), name)
	}
	info, err := os.Stat(target)
	if err != nil {
		t.Errorf("%s: link to %s: %v", from, to, err)
		return
	}
	if anchor == "" || info.IsDir() {
		return
	}
	text, err := os.ReadFile(target)
	if err != nil {
		t.Fatal(err)
	}
	if !slices.Contains(anchors(string(text)), anchor) {
		t.Errorf("%s: link to %s: no such heading", from, to)
	}
}

var headingLine = regexp.MustCompile(`(?m)^#+ (.*)$`)

// anchors are the names under which a page's headings can be linked to.
func anchors(text string) []string {
	var all []string
	for _, match := range headingLine.FindAllStringSubmatch(blankCodeBlocks(text), -1) {
		all = append(all, strings.Map(func(r rune) rune {
			switch {
			case r == ' ':
				return '-'
			case r == '-' || r == '_' || unicode.IsLetter(r) || unicode.IsDigit(r):
				return unicode.ToLower(r)
			}
			return -1
		}, match[1]))
	}
	return all
}
