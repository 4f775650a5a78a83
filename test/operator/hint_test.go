// SPDX-License-Identifier: Apache-2.0

package operator

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"funlab.casa/omen/internal/testutil/baotest"
	"funlab.casa/omen/internal/testutil/must"
)

// commandEnd is where a sentence goes on after a command.
const commandEnd = `[,;)\n]|\.\s|\.$|$| (?:adds|after|again|allows|before|continues|first|lists|on|prints|removes|shows|takes|writes)\b`

// follow types the command in the output that begins with these words, as it is printed. Fill has
// pairs of a placeholder and its value.
func (a *answer) follow(begin string, fill ...string) *answer {
	a.t.Helper()
	return atShell(a.t, strings.NewReplacer(fill...).Replace(a.command(begin)))
}

// command returns the command in the output that begins with these words.
func (a *answer) command(begin string) string {
	a.t.Helper()
	found := regexp.MustCompile(`(?:^|[\s(])(` + regexp.QuoteMeta(begin) + `.*?)(?:` + commandEnd + `)`).FindStringSubmatch(a.errors + a.out)
	if found == nil {
		a.t.Fatalf("%s does not name %s:\n%s%s", a.line, begin, a.out, a.errors)
	}
	return found[1]
}

// atShell types a line into a shell that has omen and bao, and answers y to a question.
func atShell(t *testing.T, line string) *answer {
	t.Helper()
	bao, err := baotest.FindBao()
	must.OK(t, err)
	cmd := exec.CommandContext(t.Context(), "sh", "-c", line)
	cmd.Env = append(os.Environ(), "PATH="+filepath.Dir(omen)+":"+filepath.Dir(bao)+":"+os.Getenv("PATH"))
	var out, errs strings.Builder
	cmd.Stdin, cmd.Stdout, cmd.Stderr = terminal(t, "y\n"), &out, &errs
	if err := cmd.Run(); cmd.ProcessState == nil {
		t.Fatal(err)
	}
	return &answer{t: t, line: line, code: cmd.ProcessState.ExitCode(), out: out.String(), errors: errs.String()}
}

// terminal returns a terminal on which a text has been typed.
func terminal(t *testing.T, text string) *os.File {
	t.Helper()
	open := func(path string) *os.File {
		file, err := os.OpenFile(path, os.O_RDWR|unix.O_NOCTTY, 0)
		must.OK(t, err)
		t.Cleanup(func() { _ = file.Close() })
		return file
	}
	keys := open("/dev/ptmx")
	must.OK(t, unix.IoctlSetPointerInt(int(keys.Fd()), unix.TIOCSPTLCK, 0))
	number, err := unix.IoctlGetInt(int(keys.Fd()), unix.TIOCGPTN)
	must.OK(t, err)
	tty := open(fmt.Sprint("/dev/pts/", number))
	_, err = keys.WriteString(text)
	must.OK(t, err)
	return tty
}

// The hints lead a machine to another name, and its earlier board stays banned.
func TestHintsForAnotherName(t *testing.T) {
	f := server.New(t)
	f.Ready()
	old, board := f.Enrol("web", "nginx", "web.example.test"), f.Host("www")
	types(t, "", "replace", "web", string(board.ID), "-y").ends(0)
	file := fleetFile(t, fmt.Sprintf("[host.www]\ntpm = %q\nnginx = \"www.example.test\"\n", board.ID))
	types(t, "", "plan", "-f", file).follow("omen remove").ends(0, "web is removed")
	types(t, "", "apply", "-y", "-f", file).follow("omen release").ends(0)
	types(t, "", "apply", "-y", "-f", file).ends(0)
	board.LogIn()
	types(t, "", "release").ends(0, string(old.ID))
}
