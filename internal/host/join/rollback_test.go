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
	"funlab.casa/omen/internal/testutil/testca"
)

// joinedHost creates the files of a host that has joined, and returns their directory and agent.toml.
func joinedHost(t *testing.T) (dir, config string) {
	t.Helper()
	dir = t.TempDir()
	root := string(testca.New(t, "root").RootPEM)
	document := &joindoc.Document{
		Version: joindoc.Version, Addresses: []string{"https://127.0.0.1:1"}, ServerCA: root,
		AuthPath: "auth/tpm", Role: "hosts", PKI: joindoc.Mount{Path: "pki_int", Root: root},
	}
	source, err := json.Marshal(document)
	must.OK(t, err)
	tables, err := tablesOf(document, []string{"nginx"}, dir+"/"+Folder)
	must.OK(t, err)
	config = amend("", tables...)
	must.OK(t, os.WriteFile(dir+"/agent.toml", []byte(config), 0o600))

	files := authorities(document)
	files[documentName] = string(source)
	p := openTestPlace(t, dir)
	must.OK(t, p.reset())
	must.OK(t, p.write(files, 0))
	return dir, config
}

// failingUpdate appends a line to agent.toml. The renewal then fails before it uses a TPM or the network.
func failingUpdate(p *place) error {
	now, err := p.readPresent(p.Path() + "/" + p.name)
	if err != nil {
		return err
	}
	stage, document, err := p.standing()
	if err != nil {
		return err
	}
	h := &found{place: p, stage: stage, document: document, now: now}
	j := &Join{Config: p.Path() + "/missing.toml", Log: p.log}
	_, err = j.complete(context.Background(), h, &plan{source: document, text: now.text + "# new\n"})
	return err
}

// failIn runs a part of a join under strace with these options, and returns its error message.
func failIn(t *testing.T, part, dir string, options ...string) string {
	t.Helper()
	options = append([]string{"-f", "-qq", "-o", "/dev/null"}, options...)
	command := exec.CommandContext(t.Context(), "strace", append(options, os.Args[0])...)
	command.Env = append(os.Environ(), partVariable+"="+part+" "+dir)
	output, err := command.CombinedOutput()
	if err == nil || !strings.Contains(string(output), "input/output error") {
		t.Fatalf("%s did not report the injected error: %v\n%s", part, err, output)
	}
	return string(output)
}

func wantContent(t *testing.T, path, want string) {
	t.Helper()
	if got, err := os.ReadFile(path); err != nil || string(got) != want {
		t.Errorf("%s holds %q, want %q: %v", path, got, want, err)
	}
}

func TestFailedUpdateIsUndone(t *testing.T) {
	dir, config := joinedHost(t)
	err := play("update", dir)
	if err == nil || !strings.Contains(err.Error(), "all changes on this host were undone") {
		t.Errorf("error: %v", err)
	}
	wantContent(t, dir+"/agent.toml", config)
	if left, err := openTestPlace(t, dir).hasWorkFiles(); left || err != nil {
		t.Errorf("work files are left: %v\n%s", err, list(t, dir))
	}
}

func TestFailedRestoreKeepsBackup(t *testing.T) {
	for _, next := range []string{"update", "finish", "takeBack"} {
		t.Run("then "+next, func(t *testing.T) {
			dir, config := joinedHost(t)
			backup := dir + "/" + Folder + "/" + beforeName
			message := failIn(t, "update", dir, "-P", beforeName, "-e", "inject=renameat2:error=EIO")
			if strings.Contains(message, "were undone") || !strings.Contains(message, backup) {
				t.Errorf("message: %s", message)
			}
			wantContent(t, dir+"/agent.toml", config+"# new\n")
			wantContent(t, backup, config)

			must.OK(t, os.WriteFile(dir+"/agent.toml.before-join.1", []byte("an older backup"), 0o600))
			if err := play(next, dir); (err != nil) != (next == "update") {
				t.Errorf("%s: %v", next, err)
			}
			wantContent(t, dir+"/agent.toml.before-join.1", "an older backup")
			wantContent(t, dir+"/agent.toml.before-join.2", config)
		})
	}
}

func TestCommitStopsAfterFailedSync(t *testing.T) {
	dir := t.TempDir()
	must.OK(t, os.WriteFile(dir+"/agent.toml", []byte(oldText), 0o600))
	// The join directory is synced after each of its four files, and then for the backup.
	failIn(t, "commit", dir, "-P", dir+"/"+Folder, "-e", "inject=fsync:error=EIO:when=5")
	wantContent(t, dir+"/"+Folder+"/"+beforeName, oldText)
	wantContent(t, dir+"/agent.toml", oldText)
}

func TestUnreadableCAFileIsNotReplaced(t *testing.T) {
	dir, _ := joinedHost(t)
	path := dir + "/" + Folder + "/" + pkiRoot
	rotated := testca.New(t, "successor").RootPEM
	must.OK(t, os.WriteFile(path, rotated, 0o644))
	failIn(t, "update", dir, "-P", path, "-e", "inject=openat:error=EIO")
	wantContent(t, path, string(rotated))
}
