// SPDX-License-Identifier: Apache-2.0

package guide

import (
	"bufio"
	"context"
	"fmt"
	"io"
	"strings"

	"funlab.casa/omen/internal/testutil/testnet"
)

// homeDir is the folder in which the reader of the page has what they downloaded, and
// keeps notes.
const homeDir = "/run/reader"

// A terminal is root's shell on a host. It lives from the page's first line to its
// last, so that variables and the working directory do.
type terminal struct {
	host      *testnet.Host
	stdin     io.Writer
	exitCodes *bufio.Reader
}

// openTerminal starts a shell that ends with ctx.
func openTerminal(ctx context.Context, h *testnet.Host) (*terminal, error) {
	if err := h.MkdirAll(homeDir, 0o700); err != nil {
		return nil, err
	}
	cmd := h.Command(ctx, "bash", "--noprofile", "--norc")
	cmd.Env = append(cmd.Env, "HOME="+homeDir)
	stdin, err := cmd.StdinPipe()
	if err != nil {
		return nil, err
	}
	stdout, err := cmd.StdoutPipe()
	if err != nil {
		return nil, err
	}
	if err := cmd.Start(); err != nil {
		return nil, err
	}
	go func() { <-ctx.Done(); _ = cmd.Wait() }()
	t := &terminal{host: h, stdin: stdin, exitCodes: bufio.NewReader(stdout)}
	_, err = t.run("cd "+homeDir, "")
	return t, err
}

// result is what a person sees of a line that they typed.
type result struct {
	code           int
	stdout, stderr string
}

// visibleOutput is what a page shows: what was printed; of an error, what was said. Log lines
// are left out.
func (res result) visibleOutput() string {
	if res.code == 0 {
		return res.stdout
	}
	var messages strings.Builder
	for line := range strings.Lines(res.stderr) {
		if !strings.HasPrefix(line, "time=") {
			messages.WriteString(line)
		}
	}
	return res.stdout + messages.String()
}

// run types a line, and what the program then asks for.
func (t *terminal) run(line, input string) (res result, err error) {
	if err := t.host.WriteFile(homeDir+"/.in", []byte(input), 0o600); err != nil {
		return res, err
	}
	_, err = fmt.Fprintf(t.stdin, "{\n%s\n} <%[2]s/.in >%[2]s/.out 2>%[2]s/.err\necho $?\n", line, homeDir)
	if err != nil {
		return res, err
	}
	code, err := t.exitCodes.ReadString('\n')
	if err != nil {
		return res, fmt.Errorf("the shell on %s ended: %w", t.host.Name, err)
	}
	if _, err := fmt.Sscan(code, &res.code); err != nil {
		return res, err
	}
	for name, dest := range map[string]*string{"/.out": &res.stdout, "/.err": &res.stderr} {
		text, err := t.host.ReadFile(homeDir + name)
		if err != nil {
			return res, err
		}
		*dest = string(text)
	}
	return res, nil
}
