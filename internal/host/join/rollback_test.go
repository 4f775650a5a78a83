// SPDX-License-Identifier: Apache-2.0

package join

import (
	"context"
	"encoding/json"
	"os"
	"os/exec"
	"strings"
	"testing"

	"funlab.casa/omen/internal/shared/joindoc"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/nstest"
	"funlab.casa/omen/internal/testutil/testca"
	"funlab.casa/omen/internal/testutil/testenv"
)

// newJoinedHost creates the files of a host that has joined, and returns their directory and the
// content of agent.toml.
func newJoinedHost(t *testing.T) (dir, config string) {
	t.Helper()
	dir = t.TempDir()
	root := string(testca.New(t, "root").RootPEM)
	document := &joindoc.Document{
		Version: joindoc.Version, Addresses: []string{"https://127.0.0.1:1"}, ServerCA: root,
		AuthPath: "auth/tpm", Role: "hosts", PKI: joindoc.Mount{Path: "pki_int", Root: root},
	}
	source, err := json.Marshal(document)
	must.OK(t, err)
	tables, err := documentEdits(document, []string{"nginx"}, dir+"/"+DirName)
	must.OK(t, err)
	config = mustEdit(t, "", tables...)
	must.OK(t, os.WriteFile(dir+"/agent.toml", []byte(config), 0o600))

	files := documentCAFiles(document)
	files[documentName] = string(source)
	d := openTestConfigDir(t, dir)
	must.OK(t, d.resetJoinDir())
	must.OK(t, d.writeFiles(files, 0))
	return dir, config
}

// runFailingUpdate runs an update that appends a line to agent.toml. The update's renewal then
// fails before it uses a TPM or the network.
func runFailingUpdate(d *configDir) error {
	current, err := d.readCurrentConfig(d.Path() + "/" + d.configName)
	if err != nil {
		return err
	}
	stage, document, err := d.readStage()
	if err != nil {
		return err
	}
	h := &hostState{dir: d, stage: stage, document: document, config: current}
	j := &Join{ConfigPath: d.Path() + "/missing.toml", Log: d.log}
	_, err = j.updateJoinedHost(context.Background(), h, &plan{rawDocument: document, configText: current.text + "# new\n"})
	return err
}

// runWithInjectedError runs an operation under strace with the given fault injection options. It
// checks that the operation fails with EIO, and returns its output.
func runWithInjectedError(t *testing.T, operation, dir string, options ...string) string {
	t.Helper()
	options = append([]string{"-f", "-qq", "-o", "/dev/null"}, options...)
	command := exec.CommandContext(t.Context(), "strace", append(options, must.Get(os.Executable())(t))...)
	command.Env = append(os.Environ(), operationEnv+"="+operation+" "+dir)
	output, err := command.CombinedOutput()
	if err == nil || !strings.Contains(string(output), "input/output error") {
		t.Fatalf("%s did not report the injected error: %v\n%s", operation, err, output)
	}
	return string(output)
}

func wantContent(t *testing.T, path, want string) {
	t.Helper()
	if got, err := os.ReadFile(path); err != nil || string(got) != want {
		t.Errorf("%s holds %q, want %q: %v", path, got, want, err)
	}
}

func TestFailedUpdateIsRolledBack(t *testing.T) {
	if !nstest.EnterWithoutState(t) {
		return
	}
	dir, config := newJoinedHost(t)
	err := runOperation("update", dir)
	if err == nil || !strings.Contains(err.Error(), "all changes on this host were undone") {
		t.Errorf("error: %v", err)
	}
	wantContent(t, dir+"/agent.toml", config)
	if hasWorkFiles, err := openTestConfigDir(t, dir).hasWorkFiles(); hasWorkFiles || err != nil {
		t.Errorf("work files are left: %v\n%s", err, listTree(t, dir))
	}
}

func TestFailedRestoreKeepsBackup(t *testing.T) {
	testenv.Require(t, testenv.Program("strace"))
	if !nstest.EnterWithoutState(t) {
		return
	}
	for _, next := range []string{"update", "finish", "takeBack"} {
		t.Run("then "+next, func(t *testing.T) {
			dir, config := newJoinedHost(t)
			backup := dir + "/" + DirName + "/" + backupName
			message := runWithInjectedError(t, "update", dir, "-P", backupName, "-e", "inject=renameat2:error=EIO")
			if strings.Contains(message, "were undone") || !strings.Contains(message, backup) {
				t.Errorf("message: %s", message)
			}
			wantContent(t, dir+"/agent.toml", config+"# new\n")
			wantContent(t, backup, config)

			must.OK(t, os.WriteFile(dir+"/agent.toml.before-join.1", []byte("an older backup"), 0o600))
			if err := runOperation(next, dir); (err != nil) != (next == "update") {
				t.Errorf("%s: %v", next, err)
			}
			wantContent(t, dir+"/agent.toml.before-join.1", "an older backup")
			wantContent(t, dir+"/agent.toml.before-join.2", config)
		})
	}
}

func TestCommitStopsAfterFailedSync(t *testing.T) {
	testenv.Require(t, testenv.Program("strace"))
	dir := t.TempDir()
	must.OK(t, os.WriteFile(dir+"/agent.toml", []byte(oldConfig), 0o600))
	// Fail the fifth fsync, which is the one for the backup. The first four sync the join directory
	// after each of its four files.
	runWithInjectedError(t, "commit", dir, "-P", dir+"/"+DirName, "-e", "inject=fsync:error=EIO:when=5")
	wantContent(t, dir+"/"+DirName+"/"+backupName, oldConfig)
	wantContent(t, dir+"/agent.toml", oldConfig)
}

func TestUnreadableCAFileIsNotReplaced(t *testing.T) {
	testenv.Require(t, testenv.Program("strace"))
	if !nstest.EnterWithoutState(t) {
		return
	}
	dir, _ := newJoinedHost(t)
	path := dir + "/" + DirName + "/" + pkiRootName
	rotatedRootPEM := testca.New(t, "successor").RootPEM
	must.OK(t, os.WriteFile(path, rotatedRootPEM, 0o644))
	runWithInjectedError(t, "update", dir, "-P", path, "-e", "inject=openat:error=EIO")
	wantContent(t, path, string(rotatedRootPEM))
}
