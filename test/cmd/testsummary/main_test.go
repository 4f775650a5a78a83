// SPDX-License-Identifier: Apache-2.0

package main

import (
	"bytes"
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"funlab.casa/omen/internal/testutil/must"
)

// summary is what sum says of a package's tests, with more arguments of go test.
func summary(t *testing.T, tests string, more ...string) (said string, passed bool) {
	t.Helper()
	dir := t.TempDir()
	for name, text := range map[string]string{
		"go.mod": "module example.test\n", "a_test.go": "package a\n\nimport (\"os\"; \"testing\")\n\nvar _, _ = os.Exit, testing.Short\n" + tests,
	} {
		must.OK(t, os.WriteFile(filepath.Join(dir, name), []byte(text), 0o600))
	}
	cmd := exec.CommandContext(t.Context(), "go", append([]string{"test", "-json"}, more...)...)
	cmd.Dir = dir
	events, err := cmd.Output()
	var exit *exec.ExitError
	if err != nil && !errors.As(err, &exit) {
		t.Fatal(err)
	}
	var out bytes.Buffer
	passed = sum(bytes.NewReader(events), &out)
	return out.String(), passed
}

func TestSum(t *testing.T) {
	const good = "func TestGood(t *testing.T) { t.Log(\"fine\") }\n"
	for name, row := range map[string]struct {
		tests  string
		more   []string
		want   []string
		never  string
		passed bool
	}{
		"all pass": {tests: good, want: []string{"ok  ", "1 passed, 0 failed\n"}, never: "fine", passed: true},
		"one fails": {
			tests: good + "func TestBad(t *testing.T) { t.Error(\"too bad\") }\n",
			want:  []string{"FAIL example.test TestBad\n", "too bad", "1 passed, 2 failed\n"}, never: "fine",
		},
		"one skips": {
			tests: good + "func TestLazy(t *testing.T) { t.Skip() }\n",
			want:  []string{"SKIP example.test TestLazy\n", "1 passed, 1 failed\n"}, never: "fine",
		},
		"nothing is tested": {want: []string{"0 passed, 0 failed\n"}},
		"the timeout ends it": {
			tests: "func TestHangs(t *testing.T) { t.Run(\"here\", func(t *testing.T) { t.Log(\"waits\"); <-t.Context().Done() }) }\n" +
				"func TestNext(t *testing.T) {}\n",
			more:  []string{"-timeout=1s"},
			want:  []string{"FAIL example.test TestHangs/here did not end\n", "waits", "test timed out after 1s", "0 passed, 1 failed\n"},
			never: "TestNext did not end",
		},
		"it ends by itself, early": {
			tests: "func TestWaits(t *testing.T) { t.Parallel(); <-t.Context().Done() }\n" +
				"func TestLeaves(t *testing.T) { t.Parallel(); os.Exit(3) }\n",
			want: []string{"FAIL example.test TestLeaves did not end\n", "0 passed, 1 failed\n"},
		},
	} {
		t.Run(name, func(t *testing.T) {
			said, passed := summary(t, row.tests, row.more...)
			for _, want := range row.want {
				if !strings.Contains(said, want) {
					t.Errorf("it does not say %q", want)
				}
			}
			if row.never != "" && strings.Contains(said, row.never) {
				t.Errorf("it says %q", row.never)
			}
			if passed != row.passed {
				t.Errorf("passed is %v", passed)
			}
			if t.Failed() {
				t.Logf("it says:\n%s", said)
			}
		})
	}
}
