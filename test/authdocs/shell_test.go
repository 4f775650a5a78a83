// SPDX-License-Identifier: Apache-2.0

package authdocs

import (
	"fmt"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"funlab.casa/omen/internal/testutil/must"
)

// A shell runs documented scripts in one directory, and preserves their variables from one script
// to the next.
type shell struct {
	dir string
	env map[string]string
}

func newShell(t *testing.T, env map[string]string) *shell {
	t.Helper()
	s := &shell{dir: t.TempDir(), env: maps.Clone(env)}
	s.env["HOME"] = s.dir
	// Make curl exit with an error if the server rejects a request, so that the script fails.
	s.write(t, ".curlrc", "silent\nshow-error\nfail-with-body\nproxy=\"\"\n")
	return s
}

func (s *shell) write(t *testing.T, name, text string) {
	t.Helper()
	must.OK(t, os.WriteFile(filepath.Join(s.dir, name), []byte(text), 0o600))
}

var assignmentPattern = regexp.MustCompile(`(?m)^([A-Z][A-Z0-9_]*)=`)

// run runs a script, and saves the variables that it assigns for later scripts.
func (s *shell) run(t *testing.T, script string) (string, error) {
	t.Helper()
	var names []string
	for _, match := range assignmentPattern.FindAllStringSubmatch(script, -1) {
		names = append(names, match[1])
		script += fmt.Sprintf("\nprintf %%s \"$%s\" > var.%s\n", match[1], match[1])
	}
	cmd := exec.CommandContext(t.Context(), "bash", "-euo", "pipefail", "-c", script)
	cmd.Dir = s.dir
	for name, value := range s.env {
		cmd.Env = append(cmd.Env, name+"="+value)
	}
	var stderr strings.Builder
	cmd.Stderr = &stderr
	out, err := cmd.Output()
	if err != nil {
		return string(out), fmt.Errorf("%w\n%s%s", err, out, stderr.String())
	}
	for _, name := range names {
		value, err := os.ReadFile(filepath.Join(s.dir, "var."+name))
		must.OK(t, err)
		s.env[name] = string(value)
	}
	return string(out), nil
}
