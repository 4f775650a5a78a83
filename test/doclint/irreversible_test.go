// SPDX-License-Identifier: Apache-2.0

package doclint

import (
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"funlab.casa/omen/internal/testutil/mdtest"
	"funlab.casa/omen/internal/testutil/must"
)

var irreversibleCommand = regexp.MustCompile(`(^|[ /(])(rm|revoke|--revoke|delete|regdelete|destroy|restore|purge|uninstall|forget|deregister|` +
	`(auth|secrets) disable|omen remove|auto-unseal --off)( |$)`)

// unguardedCommands returns the irreversible commands that share a shell with other commands of their
// block, and do not follow "&&". Pasting the block runs them even after a failure.
func unguardedCommands(session []mdtest.Exchange) (commands []string) {
	commandsPerHost := map[string]int{}
	for _, exchange := range session {
		commandsPerHost[exchange.Host]++
	}
	for _, exchange := range session {
		first, _, _ := strings.Cut(exchange.Command, "&&")
		if commandsPerHost[exchange.Host] > 1 && irreversibleCommand.MatchString(first) {
			commands = append(commands, exchange.Command)
		}
	}
	return commands
}

func TestUnguardedCommands(t *testing.T) {
	for block, want := range map[string]int{
		"a# rm x\n":                      0,
		"a# rm x\nb# rm x\n":             0,
		"a# ls\na# cp x y && rm x\n":     0,
		"a# cp x y\na# rm x\n":           1,
		"a# ls\na# bao delete x && ls\n": 1,
	} {
		if got := unguardedCommands(must.Get(mdtest.ParseExchanges(block))(t)); len(got) != want {
			t.Errorf("%q: got %q, want %d commands", block, got, want)
		}
	}
}

func TestIrreversibleCommandsAreGuarded(t *testing.T) {
	for _, page := range manualPages(t) {
		if strings.HasPrefix(page, "docs/reference/commands-") || page == "docs/plugin/api.md" {
			continue // their blocks list alternatives, and are not steps
		}
		text := must.Get(os.ReadFile(filepath.Join(repoRoot, page)))(t)
		for _, block := range mdtest.ParseBlocks(string(text)) {
			for _, command := range unguardedCommands(commandsOfBlock(t, block)) {
				t.Errorf("%s:%d: put this command into its own block, or after &&: %s", page, block.Line, command)
			}
		}
	}
}

func commandsOfBlock(t *testing.T, block mdtest.Block) (session []mdtest.Exchange) {
	t.Helper()
	switch block.Lang {
	case "console":
		return must.Get(mdtest.ParseExchanges(block.Text))(t)
	case "sh":
		for line := range strings.Lines(strings.ReplaceAll(block.Text, "\\\n", "")) {
			if command := strings.TrimSpace(line); command != "" && !strings.HasPrefix(command, "#") {
				session = append(session, mdtest.Exchange{Command: command})
			}
		}
	}
	return session
}
