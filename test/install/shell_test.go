// SPDX-License-Identifier: Apache-2.0

//go:build long

package install

import (
	"os/exec"
	"slices"
	"strings"
	"testing"
)

// A shell runs scripts on one machine. It is a command line that takes the script as its last
// argument.
type shell []string

func (s shell) run(t *testing.T, script string) (string, error) {
	t.Helper()
	output, err := exec.CommandContext(t.Context(), s[0], slices.Concat(s[1:], []string{script})...).CombinedOutput()
	return string(output), err
}

// mustRun runs a script, and checks that it succeeds and prints each string in want.
func (s shell) mustRun(t *testing.T, script string, want ...string) string {
	t.Helper()
	output, err := s.run(t, script)
	if err != nil {
		t.Fatalf("%s\n%v\n%s", script, err, output)
	}
	for _, text := range want {
		if !strings.Contains(output, text) {
			t.Errorf("%s\ndid not print %q:\n%s", script, text, output)
		}
	}
	return output
}

// mustFail runs a script, and checks that it fails and prints reason.
func (s shell) mustFail(t *testing.T, script, reason string) {
	t.Helper()
	output, err := s.run(t, script)
	if err == nil || !strings.Contains(output, reason) {
		t.Errorf("%s\ngot error %v, want a failure with %q:\n%s", script, err, reason, output)
	}
}

// shellIn returns a shell on this machine that starts in dir, with additional environment
// variables.
func shellIn(dir string, environment ...string) shell {
	return slices.Concat(shell{"env", "--chdir", dir}, environment, shell{"bash", "-ec"})
}

// isolatedShell returns a shell that runs setup in a new mount namespace. The setup script gets dir as
// $dir, and must end by running "$@".
func isolatedShell(setup, dir string) shell {
	return shell{
		"env", "--ignore-environment", "PATH=/usr/sbin:/usr/bin:/sbin:/bin", "HOME=/root", "LANG=C.UTF-8", "DEBIAN_FRONTEND=noninteractive", "dir=" + dir,
		"unshare", "--mount", "--pid", "--fork", "--kill-child", "--mount-proc", "sh", "-ec", setup, "sh", "bash", "-ec",
	}
}
