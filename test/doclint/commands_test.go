// SPDX-License-Identifier: Apache-2.0

package doclint

import (
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
)

var (
	shellBlockPattern = regexp.MustCompile("(?ms)^ *```(sh|console)\n(.*?)^ *```")
	promptPattern     = regexp.MustCompile(`^[\w-]*[#$] `)
	// commandPattern matches a command of either program, up to the end of the line or the next
	// shell operator. It captures the program, the command, and its remaining arguments.
	commandPattern = regexp.MustCompile(`(?:^|[|;&(] *|^ssh \S+ )(?:\./)?(omen(?:-agent)?)(?: --(?:output|config) \S+| --json)* ((?:baseline |ca |config |runtime-policy )?[a-z][a-z-]*)([^|;&)#]*)`)
	flagPattern    = regexp.MustCompile(`(?:^| )(--[a-z][a-z0-9-]*)`)
)

// isProtocolLabel reports whether a code span is one of the protocol's constant strings, which look
// like commands.
func isProtocolLabel(span string) bool {
	return strings.HasPrefix(span, "omen attestation key ") || strings.HasPrefix(span, "omen successor")
}

// commandLines returns the lines of a page that may be commands. These are its code spans, the
// lines of its sh blocks, and the lines of its console blocks that have a prompt.
func commandLines(text string) []string {
	lines := slices.DeleteFunc(codeSpans(blankCodeBlocks(text)), isProtocolLabel)
	for _, block := range shellBlockPattern.FindAllStringSubmatch(text, -1) {
		for line := range strings.Lines(strings.ReplaceAll(block[2], "\\\n", " ")) {
			line = strings.TrimSpace(line)
			if block[1] == "sh" {
				lines = append(lines, line)
			} else if prompt := promptPattern.FindString(line); prompt != "" {
				lines = append(lines, strings.TrimPrefix(line, prompt))
			}
		}
	}
	return lines
}

// TestDocumentedCommandsAndFlagsExist checks every command of omen and omen-agent in the manual
// against the program's help.
func TestDocumentedCommandsAndFlagsExist(t *testing.T) {
	dir := t.TempDir()
	if out, err := exec.Command("go", "build", "-o", dir, repoRoot+"/cmd/omen", repoRoot+"/cmd/omen-agent").CombinedOutput(); err != nil {
		t.Fatalf("%v\n%s", err, out)
	}
	helpTexts := map[string]string{}
	for _, page := range manualPages(t) {
		text := readFile(t, page)
		if page == "docs/reference/older-builds.md" {
			text = strings.Replace(text, findSection(t, text, "### Removed names"), "", 1)
		}
		for _, line := range commandLines(text) {
			for _, match := range commandPattern.FindAllStringSubmatch(line, -1) {
				command := match[1] + " " + match[2]
				if helpTexts[command] == "" {
					help, err := exec.Command(filepath.Join(dir, match[1]), append(strings.Fields(match[2]), "--help")...).CombinedOutput()
					if err != nil {
						t.Errorf("%s: %s: %v\n%s", page, command, err, help)
						continue
					}
					helpTexts[command] = string(help)
				}
				for _, flag := range flagPattern.FindAllStringSubmatch(match[3], -1) {
					if !strings.Contains(helpTexts[command], flag[1]) {
						t.Errorf("%s: %s has no %s", page, command, flag[1])
					}
				}
			}
		}
	}
	if len(helpTexts) < 20 {
		t.Errorf("only %d commands were checked", len(helpTexts))
	}
}
