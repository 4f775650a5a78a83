// SPDX-License-Identifier: Apache-2.0

package doclint

import (
	"os/exec"
	"regexp"
	"strings"
	"testing"

	"funlab.casa/omen/internal/operator/fleet"
)

func TestFleetExamplesParse(t *testing.T) {
	for name, want := range map[string]int{"docs/get-started.md": 1, "docs/keylime.md": 1} {
		found := 0
		for _, match := range tomlBlockPattern.FindAllStringSubmatch(readFile(t, name), -1) {
			if !strings.HasPrefix(match[1], "# fleet.toml\n") {
				continue
			}
			found++
			if _, err := fleet.Parse(name, []byte(match[1])); err != nil {
				t.Error(err)
			}
		}
		if found != want {
			t.Errorf("%s: %d fleet files, want %d", name, found, want)
		}
	}
}

var omenCommandPattern = regexp.MustCompile(`(?m)(?:^|` + "`" + `)omen ((?:baseline |ca )?[a-z][a-z-]*)((?: --[a-z-]+)*)`)

func TestDocumentedCommandsAndFlagsExist(t *testing.T) {
	binary := t.TempDir() + "/omen"
	if out, err := exec.Command("go", "build", "-o", binary, "../../cmd/omen").CombinedOutput(); err != nil {
		t.Fatalf("%v\n%s", err, out)
	}
	for _, name := range []string{"README.md", "docs/get-started.md", "docs/keylime.md", "docs/operate.md", "docs/auth-method.md", "docs/configuration.md", "docs/guide.md"} {
		for _, match := range omenCommandPattern.FindAllStringSubmatch(readFile(t, name), -1) {
			help, err := exec.Command(binary, append(strings.Fields(match[1]), "--help")...).CombinedOutput()
			if err != nil {
				t.Errorf("%s: omen %s: %v\n%s", name, match[1], err, help)
			}
			for flag := range strings.FieldsSeq(match[2]) {
				if !strings.Contains(string(help), flag) {
					t.Errorf("%s: omen %s has no %s", name, match[1], flag)
				}
			}
		}
	}
}
