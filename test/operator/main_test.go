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

	"funlab.casa/omen/internal/testutil/fleettest"
)

var (
	server *fleettest.Server
	omen   string // the program
)

func TestMain(m *testing.M) { os.Exit(run(m)) }

func run(m *testing.M) int {
	dir, err := os.MkdirTemp("", "omen-upkeep-")
	if err != nil {
		fmt.Fprintln(os.Stderr, err)
		return 1
	}
	defer func() { _ = os.RemoveAll(dir) }()
	omen = filepath.Join(dir, "omen")
	if out, err := exec.Command("go", "build", "-o", omen, "funlab.casa/omen/cmd/omen").CombinedOutput(); err != nil {
		fmt.Fprintf(os.Stderr, "build omen: %v\n%s", err, out)
		return 1
	}
	return fleettest.Main(m, &server)
}

// answer is what a command said.
type answer struct {
	t           *testing.T
	line        string
	code        int
	out, errors string
}

// types types a command, with input where it asks.
func types(t *testing.T, input string, args ...string) *answer {
	t.Helper()
	cmd := exec.CommandContext(t.Context(), omen, args...)
	var out, errs bytes.Buffer
	cmd.Stdin, cmd.Stdout, cmd.Stderr = strings.NewReader(input), &out, &errs
	err := cmd.Run()
	var exit *exec.ExitError
	if err != nil && !errors.As(err, &exit) {
		t.Fatal(err)
	}
	return &answer{t: t, line: "omen " + strings.Join(args, " "), code: cmd.ProcessState.ExitCode(), out: out.String(), errors: errs.String()}
}

// ends fails unless the command ended with this code and said all this, as patterns.
func (a *answer) ends(code int, patterns ...string) {
	a.t.Helper()
	all := a.out + a.errors
	for _, pattern := range patterns {
		if !regexp.MustCompile(pattern).MatchString(all) {
			a.t.Errorf("%s does not say %q", a.line, pattern)
			code = -1
		}
	}
	if a.code != code {
		a.t.Errorf("%s ends with code %d and says\n%s", a.line, a.code, all)
	}
}

// read is the command's JSON.
func (a *answer) read(into any) {
	a.t.Helper()
	if err := json.Unmarshal([]byte(a.out), into); err != nil {
		a.t.Fatalf("%s: %v: %s%s", a.line, err, a.out, a.errors)
	}
}
