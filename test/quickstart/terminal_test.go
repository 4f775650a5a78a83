// SPDX-License-Identifier: Apache-2.0

//go:build long

package quickstart

import (
	"io"
	"os"
	"regexp"
	"strings"
	"time"

	"funlab.casa/omen/internal/testutil/must"
)

// terminal is one interactive root shell on a pseudo-terminal. Variables and history persist between
// commands, as they do for a reader of a guide.
type terminal struct {
	m        *machine
	keyboard io.Writer
	screen   *os.File
	answers  map[string]string // by the text that a question ends in
	wait     func() error
}

var shellPrompt = regexp.MustCompile(`\[status (\d+)\]# $`)

func (m *machine) openTerminal() *terminal {
	m.t.Helper()
	screen, output, err := os.Pipe()
	must.OK(m.t, err)
	m.t.Cleanup(func() { _ = screen.Close() })
	shell := m.Enter(m.t.Context(), "script", "-qec", `cd; TERM=dumb PS1='[status $?]# ' exec bash --norc -i`, "/dev/null")
	shell.Stdout = output
	shell.Stderr = output
	keyboard, err := shell.StdinPipe()
	must.OK(m.t, err)
	must.OK(m.t, shell.Start())
	must.OK(m.t, output.Close())
	term := &terminal{m: m, keyboard: keyboard, screen: screen, wait: shell.Wait, answers: map[string]string{
		"[y/N] ": "y", "[Y/n] ": "y", "(yes/no/[fingerprint])? ": "yes",
	}}
	term.readUntilPrompt()
	return term
}

// run types a command, answers its questions, and returns its output and exit status.
func (term *terminal) run(command string) (output, status string) {
	term.m.t.Helper()
	term.enter(command)
	return term.readUntilPrompt()
}

func (term *terminal) enter(text string) {
	term.m.t.Helper()
	_, err := io.WriteString(term.keyboard, text+"\n")
	must.OK(term.m.t, err)
}

func (term *terminal) readUntilPrompt() (output, status string) {
	t := term.m.t
	t.Helper()
	must.OK(t, term.screen.SetReadDeadline(time.Now().Add(5*time.Minute)))
	buffer := make([]byte, 4096)
	for {
		n, err := term.screen.Read(buffer)
		if err != nil {
			t.Fatalf("%s: %v, after:\n%s", term.m.name, err, output)
		}
		output += string(buffer[:n])
		if prompt := shellPrompt.FindStringSubmatch(output); prompt != nil {
			return strings.ReplaceAll(strings.TrimSuffix(output, prompt[0]), "\r", ""), prompt[1]
		}
		for question, answer := range term.answers {
			if strings.HasSuffix(output, question) {
				term.enter(answer)
			}
		}
	}
}

// close ends the shell, which writes its history file.
func (term *terminal) close() {
	term.m.t.Helper()
	term.enter("exit 0")
	must.OK(term.m.t, term.wait())
}
