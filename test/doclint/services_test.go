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
	"funlab.casa/omen/internal/testutil/must"
)

// profileFileHeader matches the first line of an example that shows a custom profile file.
var profileFileHeader = regexp.MustCompile(`^# /etc/omen-agent/programs/([a-z-]+)\.toml\n`)

func TestServiceExamplesLoad(t *testing.T) {
	head, _, _ := strings.Cut(configExamples(t)[0], "[[certificate]]")
	found := tomlBlockPattern.FindAllStringSubmatch(findSection(t, readFile(t, configurationDoc), "## Programs"), -1)
	profileFiles := 0
	for _, match := range found {
		if header := profileFileHeader.FindStringSubmatch(match[1]); header != nil {
			checkProfileExample(t, head, header[1], match[1])
			profileFiles++
		} else if c := loadConfig(t, head+match[1]); c.Certificates[0].Profile != config.General {
			t.Errorf("profile %s in\n%s", c.Certificates[0].Profile, match[1])
		}
	}
	if profileFiles == 0 || len(found) == profileFiles {
		t.Fatalf("%d examples, %d of them data files", len(found), profileFiles)
	}
}

// checkProfileExample writes text as a custom profile file, and checks that an agent.toml that uses
// the profile loads.
func checkProfileExample(t *testing.T, head, profile, text string) {
	t.Helper()
	path := filepath.Join(t.TempDir(), "agent.toml")
	file := filepath.Join(filepath.Dir(path), config.ProgramsDir, profile+".toml")
	must.OK(t, os.Mkdir(filepath.Dir(file), 0o755))
	must.OK(t, os.WriteFile(file, []byte(text), 0o600))
	c, err := config.ParseDraft(path, fmt.Appendf([]byte(head), "[[certificate]]\nname = %[1]q\nprofile = %[1]q\n", profile))
	if err != nil || c.Certificates[0].ProgramFile() != file {
		t.Errorf("%v in\n%s", err, text)
	}
}
