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
// commands, as they do for a reader of a guide. It is so wide that no line of a sample is wrapped.
type terminal struct {
	host    *debianHost
	input   io.Writer
	output  *os.File
	answers map[string]string // keyed by the suffix of the prompt
	wait    func() error
}

var shellPrompt = regexp.MustCompile(`\[status (\d+)\]# $`)

func (h *debianHost) openTerminal() *terminal {
	h.t.Helper()
	session, output, err := os.Pipe()
	must.OK(h.t, err)
	h.t.Cleanup(func() { _ = session.Close() })
	shell := h.Command(h.t.Context(), "script", "-qec", `cd; stty cols 500; TERM=dumb PS1='[status $?]# ' exec bash --norc -i`, "/dev/null")
	shell.Stdout = output
	shell.Stderr = output
	keyboard, err := shell.StdinPipe()
	must.OK(h.t, err)
	must.OK(h.t, shell.Start())
	must.OK(h.t, output.Close())
	term := &terminal{host: h, input: keyboard, output: session, wait: shell.Wait, answers: map[string]string{
		"[y/N] ": "y", "[Y/n] ": "y", "(yes/no/[fingerprint])? ": "yes",
	}}
	term.readUntilPrompt()
	return term
}

// run enters a command, answers its prompts, and returns its output and exit status.
func (term *terminal) run(command string) (output, status string) {
	term.host.t.Helper()
	term.enter(command)
	return term.readUntilPrompt()
}

func (term *terminal) enter(text string) {
	term.host.t.Helper()
	_, err := io.WriteString(term.input, text+"\n")
	must.OK(term.host.t, err)
}

func (term *terminal) readUntilPrompt() (output, status string) {
	t := term.host.t
	t.Helper()
	must.OK(t, term.output.SetReadDeadline(time.Now().Add(5*time.Minute)))
	buffer := make([]byte, 4096)
	for {
		n, err := term.output.Read(buffer)
		if err != nil {
			t.Fatalf("%s: %v, after:\n%s", term.host.name, err, output)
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

// close exits the shell, which makes bash write its history file.
func (term *terminal) close() {
	term.host.t.Helper()
	term.enter("exit 0")
	must.OK(term.host.t, term.wait())
}
