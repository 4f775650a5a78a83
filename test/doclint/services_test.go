// SPDX-License-Identifier: Apache-2.0

package doclint

import (
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"funlab.casa/omen/internal/host/config"
)

// dataFile is the first line of an example that is the data file of a program.
var dataFile = regexp.MustCompile(`^# /etc/omen-agent/programs/([a-z-]+)\.toml\n`)

// TestServiceExamples: the agent accepts every example for other programs.
func TestServiceExamples(t *testing.T) {
	head, _, _ := strings.Cut(examples(t)[0], "[[certificate]]")
	found := tomlBlock.FindAllStringSubmatch(section(t, page(t, configurationPage), "## Programs"), -1)
	described := 0
	for _, match := range found {
		if word := dataFile.FindStringSubmatch(match[1]); word != nil {
			describes(t, head, word[1], match[1])
			described++
		} else if c := load(t, head+match[1]); c.Certificates[0].Profile != config.General {
			t.Errorf("profile %s in\n%s", c.Certificates[0].Profile, match[1])
		}
	}
	if described == 0 || len(found) == described {
		t.Fatalf("%d examples, %d of them data files", len(found), described)
	}
}

// describes loads an agent.toml beside the data file that its certificate needs.
func describes(t *testing.T, head, word, text string) {
	t.Helper()
	path := filepath.Join(t.TempDir(), "agent.toml")
	file := filepath.Join(filepath.Dir(path), config.ProgramsFolder, word+".toml")
	if err := os.Mkdir(filepath.Dir(file), 0o755); err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(file, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
	c, err := config.Draft(path, fmt.Appendf([]byte(head), "[[certificate]]\nname = %[1]q\nprofile = %[1]q\n", word))
	if err != nil || c.Certificates[0].ProgramFile() != file {
		t.Errorf("%v in\n%s", err, text)
	}
}
