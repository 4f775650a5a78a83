// SPDX-License-Identifier: Apache-2.0

package keylime

import (
	"bufio"
	"encoding/json"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"testing"

	"github.com/google/go-cmp/cmp"

	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/testenv"
	"funlab.casa/omen/internal/testutil/testnet"
)

// These tests use Keylime's own Python parser as the test oracle. The Rust agent is not available
// here. The expectations about its TOML handling were measured with a real agent, and are checked
// only against this package's parser.

// findPython returns the Python interpreter of the virtual environment that "make setup" creates.
func findPython() (string, error) {
	dir, err := os.Getwd()
	if err != nil {
		return "", err
	}
	for ; dir != "/"; dir = filepath.Dir(dir) {
		if _, err := os.Stat(filepath.Join(dir, "go.mod")); err == nil {
			break
		}
	}
	venv, err := filepath.EvalSymlinks(filepath.Join(dir, ".cache/venv"))
	if err != nil {
		return "", fmt.Errorf("find Keylime: make setup (%w)", err)
	}
	return venv + "/bin/python", nil
}

func pythonPath(t *testing.T) string {
	t.Helper()
	testenv.Require(t, testenv.Root(), testnet.Setup())
	path, err := findPython()
	must.OK(t, err)
	return path
}

// serviceUID is the UID and GID that Keylime runs as in these tests.
const serviceUID = 4711

// pythonOracle is a Python process that has imported Keylime. For each request it forks, switches
// to the service's user, and rereads the configuration. It exits when its stdin is closed.
type pythonOracle struct {
	requests  io.Writer
	responses *bufio.Reader
}

const oracleProgram = `
import importlib, json, os, ssl, sys
from keylime import config, web_util

def shake(root, ca):
    contexts = [web_util.generate_tls_context(root + "/v.crt", root + "/v.key", [ca], is_client=c) for c in (False, True)]
    one, two = ssl.MemoryBIO(), ssl.MemoryBIO()
    ends = [contexts[0].wrap_bio(one, two, server_side=True), contexts[1].wrap_bio(two, one)]
    for _ in range(4):
        for end in ends:
            try:
                end.do_handshake()
            except ssl.SSLWantReadError:
                pass
    return ends[1].version()

def answer(root, expression, environment):
    os.setgroups([])
    os.setgid(4711)
    os.setuid(4711)
    os.environ.update(variable.split("=", 1) for variable in environment or [])
    importlib.reload(config)
    for table in (config.CONFIG_FILES, config.CONFIG_SNIPPETS_DIRS):
        for component in table:
            table[component] = [root + path for path in table[component]]
    try:
        return {"answer": eval(expression, {"config": config, "web_util": web_util, "shake": shake})}
    except Exception as e:
        chain = []
        while e is not None:
            chain.append(type(e).__name__ + ": " + str(e))
            e = e.__cause__
        return {"failure": "; ".join(chain)}

for line in sys.stdin:
    child = os.fork()
    if child == 0:
        print("=", json.dumps(answer(**json.loads(line))), flush=True)
        os._exit(0)
    if os.waitpid(child, 0)[1] != 0:
        print("=", json.dumps({"failure": "the reader died"}), flush=True)
`

var startOracle = sync.OnceValues(func() (*pythonOracle, error) {
	python, err := findPython()
	if err != nil {
		return nil, err
	}
	command := exec.Command(python, "-c", oracleProgram)
	command.Env = []string{"PATH=/usr/bin:/bin", "KEYLIME_DIR=/nonexistent"}
	requests, err := command.StdinPipe()
	if err != nil {
		return nil, err
	}
	responses, err := command.StdoutPipe()
	if err != nil {
		return nil, err
	}
	return &pythonOracle{requests, bufio.NewReader(responses)}, command.Start()
})

// evalInKeylime loads the configuration below root as a Keylime service would, and evaluates a
// Python expression. It returns the result, or the text of the exception.
func evalInKeylime(t *testing.T, root, expression string, environment ...string) (result any, failure string) {
	t.Helper()
	testenv.Require(t, testenv.Root(), testenv.Root(), testnet.Setup())
	oracle, err := startOracle()
	must.OK(t, err)
	must.OK(t, json.NewEncoder(oracle.requests).Encode(map[string]any{"root": root, "expression": expression, "environment": environment}))
	for { // skip Keylime's log lines, which also go to stdout
		line, err := oracle.responses.ReadString('\n')
		must.OK(t, err)
		if payload, ok := strings.CutPrefix(line, "= "); ok {
			var got struct {
				Answer  any
				Failure string
			}
			must.OK(t, json.Unmarshal([]byte(payload), &got))
			return got.Answer, got.Failure
		}
	}
}

// newKeylimeRoot creates a root directory that contains Keylime's stock main configuration files
// and is readable by the service's user. It also returns functions that build and install a
// drop-in.
func newKeylimeRoot(t *testing.T) (string, func(mode Mode, profiles ...string) DropIn, func(DropIn)) {
	t.Helper()
	root, dir := newConfigDir(t)
	for ancestor := root; ancestor != "/"; ancestor = filepath.Dir(ancestor) {
		if info, err := os.Stat(ancestor); err == nil && info.Mode().Perm()&0o005 != 0o005 {
			must.OK(t, os.Chmod(ancestor, 0o755))
		}
	}
	for _, component := range []string{"verifier", "registrar", "tenant", "agent"} {
		text, err := os.ReadFile(filepath.Join(filepath.Dir(filepath.Dir(pythonPath(t))), "share/keylime", component+".conf"))
		must.OK(t, err)
		writeConfig(t, root, component+".conf", string(text))
	}
	newDropIn := func(mode Mode, profiles ...string) DropIn {
		dropIn := dropInFor(mode, profiles...)
		dropIn.UID, dropIn.GID = serviceUID, serviceUID
		return dropIn
	}
	install := func(dropIn DropIn) {
		t.Helper()
		_, err := prepareAndApply(root, dir, dropIn)
		must.OK(t, err)
	}
	return root, newDropIn, install
}

// tlsOptionsExpr returns the Python expression for a component's TLS options in the role "server"
// or "client".
func tlsOptionsExpr(component, role string) string {
	return "web_util.get_tls_options('" + component + "', is_client=" + map[string]string{"server": "False", "client": "True"}[role] + ")"
}

func wantTLSOptions(certificate, bundle string) any {
	path := CertsDir + "/"
	return []any{[]any{path + certificate + ".crt", path + certificate + ".key", []any{path + bundle}, nil}, true}
}

var modes = []Mode{InDropIn, InMain}

// editManually changes settings in a main configuration file in the style of a manual setup, with a
// comment after each value. settings alternates keys and values.
func editManually(t *testing.T, root, component string, settings ...string) {
	t.Helper()
	path := filepath.Join(root, ConfigDir, component+".conf")
	text, err := os.ReadFile(path)
	must.OK(t, err)
	var lines []string
	for line := range strings.Lines(string(text)) {
		key, old, _ := strings.Cut(strings.TrimSpace(line), " = ")
		for i := 0; i < len(settings); i += 2 {
			if key == settings[i] {
				line = key + " = " + settings[i+1] + "   # Changed from: " + old + "\n"
			}
		}
		lines = append(lines, line)
	}
	writeConfig(t, root, component+".conf", strings.Join(lines, ""))
}

// TestParseINIMatchesPython compares parseINI with Python's configparser on unusual input.
func TestParseINIMatchesPython(t *testing.T) {
	texts := []string{
		manualConfig, "[a]\r\nb = c\r\n", "[a]\rb = c\rd = e", "[a]\nb = c\n d\n\n e\n\n\nf = g\n", "[a]\n  b = c\n  d = e\n   f\n g = h\n",
		"[a]\nb:c=d\n# x\n ; y\n  z\ne = \n", "[a] # x\nb = c\n", "[a]]\nb = c ; d\n", "[DEFAULT]\nx = y\n[a]\nb = c\n", "[a]\nB = C\n\u00a0d = e\n", "[a]\nb = \x1cc\x1f\n",
		"[a]\nb = [x]\n [y]\nc = d\n", "[a]\nb = \"c\"\n\n[]\n", "[a]\nb\n c = d\n", "", "\n\n", "#\n", "[a]\n\n\n", "[a]\nb =\n c\n\td\n",
	}
	const program = `
import configparser, json, sys
found = []
for text in json.load(sys.stdin):
    parser = configparser.RawConfigParser()
    open(sys.argv[1], "w", newline="", encoding="utf-8").write(text)
    try:
        parser.read(sys.argv[1], encoding="utf-8")
        found.append({name: dict(values) for name, values in parser._sections.items()})
    except configparser.Error:
        found.append(None)
json.dump(found, sys.stdout)
`
	input, err := json.Marshal(texts)
	must.OK(t, err)
	command := exec.CommandContext(t.Context(), pythonPath(t), "-c", program, filepath.Join(t.TempDir(), "x"))
	command.Stdin = strings.NewReader(string(input))
	output, err := command.Output()
	must.OK(t, err)
	var want []map[string]map[string]any
	must.OK(t, json.Unmarshal(output, &want))
	for i, text := range texts {
		got, err := parseINI(text)
		if (want[i] == nil) != (err != nil) {
			t.Errorf("%q: got error %v, Python parsed %v", text, err, want[i])
			continue
		}
		delete(got, "DEFAULT")
		if err == nil && !cmp.Equal(got, want[i]) {
			t.Errorf("%q: %s", text, cmp.Diff(want[i], got))
		}
	}
}
