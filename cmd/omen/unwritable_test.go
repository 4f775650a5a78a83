// SPDX-License-Identifier: Apache-2.0

package main

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/outputtest"
	"funlab.casa/omen/internal/util/output"
)

const importServer = "--server=https://bao.example.test:8200"

func TestFullDiskIsAnError(t *testing.T) {
	t.Chdir(t.TempDir())
	for _, line := range []string{
		"--help", "help init", "version", "version --json", "completion bash", "schema",
		"import - -f - --profile nginx " + importServer,
		"import - " + importServer, // would exit with exitDifference
	} {
		var stderr strings.Builder
		code := run(t.Context(), strings.Fields(line), strings.NewReader("web1.example.test\n"), outputtest.FullDisk(t), &stderr)
		if code != exitOther || strings.Count(stderr.String(), "no space left on device") != 1 {
			t.Errorf("omen %s: exit code %d, %q", line, code, stderr.String())
		}
	}
}

func TestClosedPipeDoesNotKillOmen(t *testing.T) {
	cmd := outputtest.Main(t, main, "version")
	var stderr strings.Builder
	cmd.Stdout, cmd.Stderr = outputtest.ClosedPipe(t), &stderr
	err := cmd.Run()
	if cmd.ProcessState.ExitCode() != output.ExitClosedPipe || stderr.Len() > 0 {
		t.Errorf("%v, %q", err, stderr.String())
	}
}

func TestImportLeavesNoPartialFile(t *testing.T) {
	file := filepath.Join(t.TempDir(), "fleet.toml")
	cmd := outputtest.Main(t, main, "import", "-", "-f", file, "--profile=nginx", importServer)
	var list strings.Builder
	for i := range 100 {
		fmt.Fprintf(&list, "web%d.example.test\n", i)
	}
	limited := exec.Command("sh", append([]string{"-c", `ulimit -f 1 && exec "$@"`, "sh"}, cmd.Args...)...)
	limited.Env, limited.Stdin = cmd.Env, strings.NewReader(list.String())
	messages, err := limited.CombinedOutput()
	if limited.ProcessState.ExitCode() != exitOther || !strings.Contains(string(messages), "file too large") {
		t.Errorf("%v, %q", err, messages)
	}
	if _, err := os.Stat(file); !errors.Is(err, fs.ErrNotExist) {
		t.Errorf("the partial file is left: %v", err)
	}
}

func TestImportKeepsExistingFile(t *testing.T) {
	file := filepath.Join(t.TempDir(), "fleet.toml")
	must.OK(t, os.WriteFile(file, []byte("mine"), 0o644))
	var messages strings.Builder
	code := run(t.Context(), []string{"import", "-", "-f", file, importServer}, strings.NewReader("web1.example.test\n"), &messages, &messages)
	if text, err := os.ReadFile(file); code != exitOther || string(text) != "mine" {
		t.Errorf("exit code %d, %q; the file has %q, %v", code, messages.String(), text, err)
	}
}
