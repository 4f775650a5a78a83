// SPDX-License-Identifier: Apache-2.0

package operator

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"funlab.casa/omen/internal/testutil/baotest"
	"funlab.casa/omen/internal/testutil/fleettest"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/testenv"
)

var (
	server     *fleettest.Server
	omenBinary string // built once for all tests
)

func TestMain(m *testing.M) { os.Exit(buildAndRun(m)) }

func buildAndRun(m *testing.M) int {
	testenv.RequireForPackage(baotest.OpenBao())
	dir, err := os.MkdirTemp("", "omen-operator-")
	if err != nil {
		fmt.Fprintln(os.Stderr, err)
		return 1
	}
	defer func() { _ = os.RemoveAll(dir) }()
	omenBinary = filepath.Join(dir, "omen")
	if out, err := exec.Command("go", "build", "-ldflags=-s -w", "-o", omenBinary, "funlab.casa/omen/cmd/omen").CombinedOutput(); err != nil {
		fmt.Fprintf(os.Stderr, "build omen: %v\n%s", err, out)
		return 1
	}
	return fleettest.Main(m, &server)
}

// A result holds the exit code and output of a command.
type result struct {
	t              *testing.T
	command        string
	code           int
	stdout, stderr string
}

// runOmen runs omen with input on stdin.
func runOmen(t *testing.T, input string, args ...string) *result {
	t.Helper()
	return startOmen(t, input, args...)()
}

// startOmen starts omen, so that commands which only read can run together.
func startOmen(t *testing.T, input string, args ...string) (wait func() *result) {
	t.Helper()
	cmd := newCommand(t, omenBinary, args...)
	var out, errs bytes.Buffer
	// The tests name their CA. Parsing the system's roots would take a fifth of a command's CPU time.
	cmd.Env = append(cmd.Env, "SSL_CERT_FILE="+os.DevNull, "SSL_CERT_DIR="+filepath.Join(filepath.Dir(omenBinary), "no-roots"))
	cmd.Stdin = strings.NewReader(input)
	cmd.Stdout = &out
	cmd.Stderr = &errs
	must.OK(t, cmd.Start())
	return func() *result {
		t.Helper()
		err := cmd.Wait()
		var exit *exec.ExitError
		if err != nil && !errors.As(err, &exit) {
			t.Fatal(err)
		}
		return &result{t: t, command: "omen " + strings.Join(args, " "), code: cmd.ProcessState.ExitCode(), stdout: out.String(), stderr: errs.String()}
	}
}

// expect checks that the command exited with code and that its output matches each regular
// expression.
func (r *result) expect(code int, patterns ...string) {
	r.t.Helper()
	all := r.stdout + r.stderr
	for _, pattern := range patterns {
		if !regexp.MustCompile(pattern).MatchString(all) {
			r.t.Errorf("%s does not print %q", r.command, pattern)
			code = -1
		}
	}
	if r.code != code {
		r.t.Errorf("%s exited with code %d and printed:\n%s", r.command, r.code, all)
	}
}

// expectAbsent checks that the output does not contain substring.
func (r *result) expectAbsent(substring string) {
	r.t.Helper()
	if strings.Contains(r.stdout+r.stderr, substring) {
		r.t.Errorf("%s still prints %q:\n%s%s", r.command, substring, r.stdout, r.stderr)
	}
}

// decodeJSON decodes the command's stdout into v.
func (r *result) decodeJSON(v any) {
	r.t.Helper()
	if err := json.Unmarshal([]byte(r.stdout), v); err != nil {
		r.t.Fatalf("%s: %v: %s%s", r.command, err, r.stdout, r.stderr)
	}
}
