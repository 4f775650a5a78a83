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

	"funlab.casa/omen/internal/testutil/mdtest"
	"funlab.casa/omen/internal/testutil/must"
)

// repoRoot is the root of the repository, relative to this package.
const repoRoot = "../.."

// readFile returns the contents of a file or section, given its path relative to the repository root.
func readFile(t *testing.T, name string) string {
	t.Helper()
	text, err := mdtest.ReadPage(filepath.Join(repoRoot, name))
	must.OK(t, err)
	return string(text)
}

// findSection returns the text between heading and the next heading of the same or a higher level.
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

var codeBlockPattern = regexp.MustCompile("(?ms)^ *```.*?^ *```[ \t]*$")

// blankCodeBlocks replaces the characters of code blocks with spaces, which preserves all offsets.
func blankCodeBlocks(text string) string {
	return codeBlockPattern.ReplaceAllStringFunc(text, func(block string) string {
		b := []byte(block)
		for i := range b {
			if b[i] != '\n' {
				b[i] = ' '
			}
		}
		return string(b)
	})
}

// tableRows returns the cells of each row of each table in text, including header and separator
// rows.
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

var codeSpanPattern = regexp.MustCompile("`([^`]+)`")

// codeSpans returns the contents of the inline code spans in cell.
func codeSpans(cell string) []string {
	var found []string
	for _, match := range codeSpanPattern.FindAllStringSubmatch(cell, -1) {
		found = append(found, match[1])
	}
	return found
}

// findRow returns the first table row that has key as a code span in its first cell, or nil if
// there is no such row.
func findRow(text, key string) []string {
	for _, row := range tableRows(text) {
		if slices.Contains(codeSpans(row[0]), key) {
			return row
		}
	}
	return nil
}

// markdownFiles returns the paths of all Markdown files in the repository, except those in hidden
// and testdata directories.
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
	must.OK(t, err)
	return found
}

// manualPages returns the README and all pages below docs/, relative to the repository root.
func manualPages(t *testing.T) []string {
	t.Helper()
	pages := []string{"README.md"}
	for _, path := range markdownFiles(t) {
		if name := strings.TrimPrefix(path, repoRoot+"/"); strings.HasPrefix(name, "docs/") {
			pages = append(pages, name)
		}
	}
	return pages
}

var linkPattern = regexp.MustCompile(`\]\(([^)\s]+)\)`)

// TestInternalLinksResolve checks that every relative link points to an existing file and heading.
func TestInternalLinksResolve(t *testing.T) {
	for _, path := range markdownFiles(t) {
		text, err := os.ReadFile(path)
		must.OK(t, err)
		prose := codeSpanPattern.ReplaceAllString(blankCodeBlocks(string(text)), "")
		for _, match := range linkPattern.FindAllStringSubmatch(prose, -1) {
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
	must.OK(t, err)
	if !slices.Contains(anchors(string(text)), anchor) {
		t.Errorf("%s: link to %s: no such heading", from, to)
	}
}

// subheadings returns the titles of the third-level headings in text.
func subheadings(text string) (titles []string) {
	for line := range strings.Lines(blankCodeBlocks(text)) {
		if title, ok := strings.CutPrefix(line, "### "); ok {
			titles = append(titles, strings.TrimSpace(title))
		}
	}
	return titles
}

var headingPattern = regexp.MustCompile(`(?m)^#+ (.*)$`)

// anchors returns the link anchor of each heading in text.
func anchors(text string) []string {
	var all []string
	for _, match := range headingPattern.FindAllStringSubmatch(blankCodeBlocks(text), -1) {
		all = append(all, mdtest.Anchor(match[1]))
	}
	return all
}
