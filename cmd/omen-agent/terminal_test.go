// SPDX-License-Identifier: Apache-2.0

package main

import (
	"bytes"
	"fmt"
	"io"
	"log/slog"
	"os"
	"regexp"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"funlab.casa/omen/internal/host/agent"
	"funlab.casa/omen/internal/host/doctor"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/nstest"
	"funlab.casa/omen/internal/testutil/termtest"
)

var ansiEscapePattern = regexp.MustCompile("\x1b\\[[0-9;]*[A-Za-z]")

// openTerminal opens a pseudo-terminal. Output written to terminal can be read from master.
func openTerminal(t *testing.T) (master, terminal *os.File) {
	t.Helper()
	master, err := os.OpenFile("/dev/ptmx", os.O_RDWR|unix.O_NOCTTY|unix.O_NONBLOCK, 0)
	must.OK(t, err)
	t.Cleanup(func() { master.Close() })
	ptyNumber, err := unix.IoctlGetInt(int(master.Fd()), unix.TIOCGPTN)
	if err == nil {
		err = unix.IoctlSetPointerInt(int(master.Fd()), unix.TIOCSPTLCK, 0)
	}
	must.OK(t, err)
	terminal, err = os.OpenFile(fmt.Sprintf("/dev/pts/%d", ptyNumber), os.O_RDWR|unix.O_NOCTTY, 0)
	must.OK(t, err)
	t.Cleanup(func() { terminal.Close() })
	return master, terminal
}

func TestDoctorAndVerifyColorTheirVerdicts(t *testing.T) {
	got := termtest.Capture(t, "xterm", "", func(w io.Writer) {
		printDoctorSummary(w, []doctor.Result{{Status: doctor.Problem}, {Status: doctor.Warning}})
		printFindings(w, []finding{{OK: false}, {skipped: true}})
	})
	for _, want := range []string{"\x1b[1;31mPROBLEM\x1b[0m", "\x1b[33mwarning\x1b[0m", "\x1b[32mok\x1b[0m", "\x1b[1;31mFAILED\x1b[0m", "\nnot checked\t"} {
		if !strings.Contains(got, want) {
			t.Errorf("%q is not in %q", want, got)
		}
	}
}

// renderScreen returns the lines that a terminal would show for text, after applying the erase
// sequences.
func renderScreen(text string) (lines []string) {
	for line := range strings.Lines(text) {
		if at := strings.LastIndex(line, eraseLine); at >= 0 {
			line = line[at+len(eraseLine):]
		}
		lines = append(lines, strings.TrimSuffix(line, "\n"))
	}
	return lines
}

// Log output must appear above the progress line, and the line must be cleared at the end.
func TestProgressOnTerminalUpdatesOneLine(t *testing.T) {
	var out bytes.Buffer
	line := &statusLine{out: &out}
	inv := &invocation{statusLine: line, log: slog.New(slog.NewTextHandler(line, nil))}
	a := new(agent.Agent)
	stopProgress := inv.startProgress(a)
	a.Progress(agent.StepTPM)
	a.Progress(agent.StepReload)
	if got := renderScreen(out.String()); len(got) != 1 || got[0] != "8/9 reload: restarting services…" {
		t.Errorf("%q", got)
	}
	inv.log.Warn("something")
	got := renderScreen(out.String())
	if len(got) != 2 || !strings.Contains(got[0], "msg=something") || got[1] != "8/9 reload: restarting services…" {
		t.Errorf("%q", got)
	}
	stopProgress()
	stopProgress()
	if got := renderScreen(out.String() + "omen-agent: error: x\n"); got[1] != "omen-agent: error: x" {
		t.Errorf("%q", got)
	}
	if len(stepDescriptions) != len(agent.Steps()) {
		t.Errorf("%d steps have words", len(stepDescriptions))
	}
}

func TestProgressIsLoggedWithoutTerminal(t *testing.T) {
	var out bytes.Buffer
	inv := &invocation{log: slog.New(slog.NewTextHandler(&out, nil))}
	a := new(agent.Agent)
	stopProgress := inv.startProgress(a)
	for _, step := range []agent.Step{agent.StepTPM, agent.StepKey, agent.StepTPM, agent.StepKey} {
		a.Progress(step)
	}
	stopProgress()
	if got := out.String(); strings.Count(got, "\n") != 2 || !strings.Contains(got, `msg="creating keys" step=key`) || strings.Contains(got, "\x1b") {
		t.Error(got)
	}
}

// The test runs "omen-agent renew" on a pseudo-terminal, with a missing TPM.
func TestRenewClearsProgressOnError(t *testing.T) {
	if !nstest.EnterWithoutState(t) {
		return
	}
	master, terminal := openTerminal(t)
	dir := t.TempDir()
	root, _, err := newRootAndLeaf()
	must.OK(t, err)
	config := fmt.Sprintf("[openbao]\naddresses = [\"https://127.0.0.1:1\"]\nca_file = \"%[1]s/root.pem\"\nrole = \"keylime\"\n[tpm]\ndevice = \"unix:%[1]s/tpm\"\nevent_log = \"none\"\n"+
		"[pki]\nanchor = \"%[1]s/root.pem\"\n[[certificate]]\nname = \"verifier\"\nprofile = \"keylime-verifier\"\ncommon_name = \"v.funlab.casa\"\n", dir)
	for name, text := range map[string][]byte{"root.pem": root, "agent.toml": []byte(config)} {
		must.OK(t, os.WriteFile(dir+"/"+name, text, 0o600))
	}
	if code := run(t.Context(), []string{"--config", dir + "/agent.toml", "renew"}, new(bytes.Buffer), terminal); code != exitTPM {
		t.Errorf("exit code %d", code)
	}
	must.OK(t, master.SetReadDeadline(time.Now().Add(10*time.Second)))
	output := ""
	for text := make([]byte, 4096); !strings.Contains(output, "hint:"); {
		size, err := master.Read(text)
		if err != nil {
			t.Fatalf("%v after %q", err, output)
		}
		output += string(text[:size])
	}
	if !strings.Contains(output, eraseLine+"1/9 tpm: reading the TPM…") || !strings.Contains(output, eraseLine+"omen-agent: error: tpm: ") {
		t.Errorf("%q", output)
	}
}
