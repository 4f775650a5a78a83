// SPDX-License-Identifier: Apache-2.0

package crash

import (
	"bufio"
	"encoding/json"
	"fmt"
	"io"
	"os/exec"
	"sync"
	"testing"

	"funlab.casa/omen/internal/testutil/must"
)

// parserScript reads configuration in the same way as keylime.config. RawConfigParser reads the
// main file and then every file in its conf.d directory, in sorted order. Quotes are stripped from
// values, and lists use Python syntax.
const parserScript = `
import ast, configparser, json, os, sys
for line in sys.stdin:
    root, component = json.loads(line)
    base = os.path.join(root, "etc/keylime", component + ".conf")
    try:
        parser = configparser.RawConfigParser()
        files = [base]
        if os.path.isdir(base + ".d"):
            files += [os.path.join(base + ".d", f) for f in sorted(os.listdir(base + ".d"))]
        for name in files:
            with open(name) as f:
                parser.read_file(f)
        answer = {}
        for key, value in parser.items(component):
            value = value.strip('"')
            answer[key] = ast.literal_eval(value) if value.startswith("[") else [value]
        print(json.dumps({"values": answer}), flush=True)
    except Exception as e:
        print(json.dumps({"error": repr(e)}), flush=True)
`

// configParser is a Python process that runs configparser, the parser that Keylime uses.
type configParser struct {
	mu     sync.Mutex
	cmd    *exec.Cmd
	stdin  io.WriteCloser
	stdout *bufio.Scanner
}

func newConfigParser(t *testing.T) *configParser {
	t.Helper()
	p := &configParser{cmd: exec.Command("python3", "-I", "-c", parserScript)}
	var err error
	p.stdin, err = p.cmd.StdinPipe()
	must.OK(t, err)
	stdout, err := p.cmd.StdoutPipe()
	must.OK(t, err)
	p.stdout = bufio.NewScanner(stdout)
	if err := p.cmd.Start(); err != nil {
		t.Fatalf("%v: apt-get install --no-install-recommends python3", err)
	}
	t.Cleanup(func() {
		p.stdin.Close()
		if err := p.cmd.Wait(); err != nil {
			t.Error(err)
		}
	})
	return p
}

// settings returns the effective settings of a Keylime component.
func (p *configParser) settings(root, component string) (map[string][]string, error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if err := json.NewEncoder(p.stdin).Encode([]string{root, component}); err != nil {
		return nil, err
	}
	if !p.stdout.Scan() {
		return nil, fmt.Errorf("no response from python3: %w", p.stdout.Err())
	}
	var response struct {
		Values map[string][]string
		Error  string
	}
	if err := json.Unmarshal(p.stdout.Bytes(), &response); err != nil {
		return nil, err
	}
	if response.Error != "" {
		return nil, fmt.Errorf("%s: %s", component, response.Error)
	}
	return response.Values, nil
}
