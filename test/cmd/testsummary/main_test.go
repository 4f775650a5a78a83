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
	"funlab.casa/omen/internal/testutil/testenv"
)

// runAndSummarize runs "go test -json" on a temporary package with the tests in source, and passes
// the events to summarize.
func runAndSummarize(t *testing.T, source string, extraArgs ...string) (output string, passed bool) {
	t.Helper()
	dir := t.TempDir()
	for name, text := range map[string]string{
		"go.mod": "module example.test\n", "a_test.go": "package a\n\nimport (\"os\"; \"testing\")\n\nvar _, _ = os.Exit, testing.Short\n" + source,
	} {
		must.OK(t, os.WriteFile(filepath.Join(dir, name), []byte(text), 0o600))
	}
	cmd := exec.CommandContext(t.Context(), "go", append([]string{"test", "-json"}, extraArgs...)...)
	cmd.Dir = dir
	events, err := cmd.Output()
	var exit *exec.ExitError
	if err != nil && !errors.As(err, &exit) {
		t.Fatal(err)
	}
	var out bytes.Buffer
	passed = summarize(bytes.NewReader(events), &out)
	return out.String(), passed
}

func TestSummarize(t *testing.T) {
	testenv.Slow(t)
	const passingTest = "func TestGood(t *testing.T) { t.Log(\"fine\") }\n"
	for name, tc := range map[string]struct {
		source    string
		extraArgs []string
		want      []string
		unwanted  string
		passed    bool
	}{
		"all pass": {source: passingTest, want: []string{"ok  ", "1 passed, 0 failed\n"}, unwanted: "fine", passed: true},
		"one fails": {
			source: passingTest + "func TestBad(t *testing.T) { t.Error(\"too bad\") }\n",
			want:   []string{"FAIL example.test TestBad\n", "too bad", "1 passed, 2 failed\n"}, unwanted: "fine",
		},
		"one skips": {
			source: passingTest + "func TestLazy(t *testing.T) { t.Skip() }\n",
			want:   []string{"SKIP example.test TestLazy\n", "1 passed, 1 failed\n"}, unwanted: "fine",
		},
		"TestMain skips": {
			source: passingTest + "func TestMain(m *testing.M) { println(\"" + testenv.SkipPrefix + "every example needs root\"); m.Run() }\n",
			want:   []string{"SKIP example.test: every example needs root\n", "1 passed, 1 failed\n"},
		},
		"no tests": {want: []string{"0 passed, 0 failed\n"}},
		"timeout": {
			source: "func TestHangs(t *testing.T) { t.Run(\"here\", func(t *testing.T) { t.Log(\"waits\"); <-t.Context().Done() }) }\n" +
				"func TestNext(t *testing.T) {}\n",
			extraArgs: []string{"-timeout=1s"},
			want:      []string{"FAIL example.test TestHangs/here did not end\n", "waits", "test timed out after 1s", "0 passed, 1 failed\n"},
			unwanted:  "TestNext did not end",
		},
		"early exit": {
			source: "func TestWaits(t *testing.T) { t.Parallel(); <-t.Context().Done() }\n" +
				"func TestLeaves(t *testing.T) { t.Parallel(); os.Exit(3) }\n",
			want: []string{"FAIL example.test TestLeaves did not end\n", "0 passed, 1 failed\n"},
		},
	} {
		t.Run(name, func(t *testing.T) {
			output, passed := runAndSummarize(t, tc.source, tc.extraArgs...)
			for _, want := range tc.want {
				if !strings.Contains(output, want) {
					t.Errorf("the output lacks %q", want)
				}
			}
			if tc.unwanted != "" && strings.Contains(output, tc.unwanted) {
				t.Errorf("the output contains %q", tc.unwanted)
			}
			if passed != tc.passed {
				t.Errorf("passed is %v", passed)
			}
			if t.Failed() {
				t.Logf("output:\n%s", output)
			}
		})
	}
}
