// SPDX-License-Identifier: Apache-2.0

//go:build long || keylimeagent || vm

package quickstart

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os/exec"
	"regexp"
	"strings"
	"sync"
	"time"

	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/util/termsafe"
)

// pageCommandTimeout limits one command of a page. It only catches a hang: "apt-get upgrade" can take
// more than ten minutes on an emulated guest.
const pageCommandTimeout = 30 * time.Minute

// An inputQueue holds the lines that the reader types at the prompts of one block.
type inputQueue struct {
	lines []string
}

var (
	confirmationPrompt = regexp.MustCompile(`\[(y/N|Y/n)\] $`)
	inputPrompt        = regexp.MustCompile(`[:?\]] $`)
)

// answer returns what the reader types if output ends with a prompt. The reader confirms every
// question, unless the page gives other input.
func (q *inputQueue) answer(output string) (line string, ok bool) {
	if strings.HasSuffix(output, "(will be hidden): \n") { // bao operator rotate-keys ends its prompt with a newline
		output = strings.TrimSuffix(output, "\n")
	}
	lastLine := output[strings.LastIndexByte(output, '\n')+1:]
	if len(q.lines) > 0 && inputPrompt.MatchString(lastLine) {
		line = q.lines[0]
		q.lines = q.lines[1:]
		return line, true
	}
	return "y", confirmationPrompt.MatchString(lastLine)
}

// A pageCommand is a running command of a page. Its standard input is a terminal, so that programs
// prompt as they do for the reader. Its output is a pipe, so that they print no colors or progress
// bars.
type pageCommand struct {
	host   *debianHost
	cmd    *exec.Cmd
	cancel context.CancelFunc
	stdin  io.Writer
	inputs *inputQueue

	mu         sync.Mutex
	transcript strings.Builder // the output and the typed input
}

// pageShellScript runs a command with the variables and the directory that the previous command
// left in a state file.
const pageShellScript = `exec >&3 2>&3 3>&-
. /root/.profile
cd
set -a
[ ! -e %[1]s ] || . %[1]s
%[2]s
set -- $?
{ export -p; declare -f; printf 'cd %%q\n' "$PWD"; } >%[1]s
exit $1`

func (h *debianHost) startPageCommand(stateFile, command string, inputs *inputQueue) *pageCommand {
	h.t.Helper()
	ctx, cancel := context.WithTimeout(h.t.Context(), pageCommandTimeout)
	if command == "omen hosts" { // its table in a terminal has other columns
		command = "TERM=dumb omen hosts >/dev/tty"
	}
	script := fmt.Sprintf(pageShellScript, stateFile, command)
	c := &pageCommand{host: h, cancel: cancel, inputs: inputs}
	c.cmd = h.Command(ctx, "bash", "-c", "SHELL=/bin/bash exec script -qe -E never -c "+termsafe.Quote(script)+" /dev/null 3>&1")
	c.cmd.Stdout = c
	c.cmd.Stderr = c
	c.cmd.WaitDelay = 5 * time.Second // a daemon that the command has started may keep the pipe open
	c.stdin = must.Get(c.cmd.StdinPipe())(h.t)
	must.OK(h.t, c.cmd.Start())
	return c
}

// Write records the command's output and answers its prompts.
func (c *pageCommand) Write(p []byte) (int, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.transcript.Write(p)
	line, ok := c.inputs.answer(c.transcript.String())
	if !ok {
		return len(p), nil
	}
	c.transcript.WriteString(line + "\n")
	_, err := io.WriteString(c.stdin, line+"\n")
	return len(p), err
}

// output returns what the command has printed so far.
func (c *pageCommand) output() string {
	c.mu.Lock()
	defer c.mu.Unlock()
	return strings.ReplaceAll(c.transcript.String(), "\r", "")
}

// finish waits for the command, and returns its output and exit code.
func (c *pageCommand) finish() (output string, code int) {
	c.host.t.Helper()
	defer c.cancel()
	err := c.cmd.Wait()
	if _, exited := errors.AsType[*exec.ExitError](err); !exited && !errors.Is(err, exec.ErrWaitDelay) {
		must.OK(c.host.t, err)
	}
	return c.output(), c.cmd.ProcessState.ExitCode()
}
