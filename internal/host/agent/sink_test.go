// SPDX-License-Identifier: Apache-2.0

package agent

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/install"
	"funlab.casa/omen/internal/host/rundir"
	"funlab.casa/omen/internal/shared/config"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/util/errhint"
	"funlab.casa/omen/internal/util/safefs"
)

// tmpfsTempDir returns a temporary directory on a tmpfs.
func tmpfsTempDir(t *testing.T) string {
	t.Helper()
	dir, err := os.MkdirTemp("/dev/shm", "omen-sink-")
	must.OK(t, err)
	t.Cleanup(func() { os.RemoveAll(dir) })
	return dir
}

// diskTempDir returns a temporary directory that is not on a tmpfs.
func diskTempDir(t *testing.T) string {
	t.Helper()
	for _, parent := range []string{os.TempDir(), "/var/tmp", "."} {
		path, err := os.MkdirTemp(parent, "omen-disk-")
		must.OK(t, err)
		t.Cleanup(func() { os.RemoveAll(path) })
		if path, err = filepath.Abs(path); err != nil {
			t.Fatal(err)
		}
		dir, err := safefs.Open("/", path)
		must.OK(t, err)
		inMemory, err := dir.InMemory()
		dir.Close()
		if err == nil && !inMemory {
			return path
		}
	}
	t.Fatal("all candidate directories are on a tmpfs")
	return ""
}

// newSinkFixture returns an agent with one sink, which has its own role.
func newSinkFixture(t *testing.T, bao *fakeBao, file string) (*loginFixture, config.Sink) {
	t.Helper()
	f := newLoginFixture(t, bao)
	f.installer = &install.Installer{StateDir: filepath.Join(t.TempDir(), "sets")} // sinks need the real accounts and /dev/shm
	sink := config.Sink{Role: "bao-agent", File: file, Owner: "daemon:nogroup"}
	f.config.Sinks = []config.Sink{sink}
	return f, sink
}

// The agent creates the sink's directory, makes the file readable only by its owner, and replaces
// older tokens without leaving temporary files.
func TestFillSinkWritesPrivateTokenFile(t *testing.T) {
	s := newFakeBao(t)
	s.policies = []string{"default", "bao-agent"}
	f, sink := newSinkFixture(t, s, filepath.Join(tmpfsTempDir(t), "own", "token"))
	for range 2 {
		token, err := f.FillSink(t.Context(), sink)
		must.OK(t, err)
		if remaining := time.Until(token.Until); token.Host != "spire" || token.TTL != 2*time.Minute || remaining < time.Minute || remaining > 2*time.Minute {
			t.Errorf("%+v", token)
		}
	}
	text, err := os.ReadFile(sink.File)
	if err != nil || string(text) != "b.token\n" {
		t.Errorf("%q, %v", text, err)
	}
	info, err := os.Stat(sink.File)
	must.OK(t, err)
	if owner := info.Sys().(*syscall.Stat_t); info.Mode() != 0o600 || owner.Uid != 1 || owner.Gid != 65534 {
		t.Errorf("%v, %d:%d", info.Mode(), owner.Uid, owner.Gid)
	}
	if remaining, err := os.ReadDir(filepath.Dir(sink.File)); err != nil || len(remaining) != 1 {
		t.Errorf("%v, %v", remaining, err)
	}
	if dir, err := os.Stat(filepath.Dir(sink.File)); err != nil || dir.Mode().Perm() != 0o711 {
		t.Errorf("%v, %v", dir, err)
	}
	for _, login := range s.logins {
		if login.Role != "bao-agent" || len(login.Keys) != 0 {
			t.Errorf("login as %s for %d keys", login.Role, len(login.Keys))
		}
	}
	if strings.Contains(f.logOutput.String(), "b.token") || strings.Contains(fmt.Sprintf("%+v", f.State().Sinks), "b.token") {
		t.Error("the token appears in the log or the status")
	}
}

func TestFillSinkWritesNoTokenOnFailure(t *testing.T) {
	worldWritable := filepath.Join(tmpfsTempDir(t), "open")
	must.OK(t, os.Mkdir(worldWritable, 0o755))
	must.OK(t, os.Chmod(worldWritable, 0o777))
	for name, tc := range map[string]struct {
		file, owner   string
		policies      []string
		script        []string
		want          error
		wantErr, hint string
		step          Step
	}{
		"a disk":                   {file: filepath.Join(diskTempDir(t), "token"), want: rundir.ErrNotTmpfs, hint: "on a tmpfs", step: StepInstall},
		"world-writable directory": {file: filepath.Join(worldWritable, "token"), wantErr: "written by other users", hint: "owned by root", step: StepInstall},
		"missing directory":        {file: filepath.Join(tmpfsTempDir(t), "a/b/token"), want: os.ErrNotExist, step: StepInstall},
		"unknown owner":            {file: filepath.Join(tmpfsTempDir(t), "token"), owner: "no-such-user", wantErr: "no-such-user", hint: "[[sink]]", step: StepInstall},
		"a role that signs":        {file: filepath.Join(tmpfsTempDir(t), "token"), policies: []string{"omen-host-spire"}, wantErr: "have the policy omen-host-spire", hint: "a role of its own", step: StepInstall},
		"refused":                  {file: filepath.Join(tmpfsTempDir(t), "token"), script: []string{"role"}, wantErr: "refused: role", step: StepLogin},
	} {
		t.Run(name, func(t *testing.T) {
			s := newFakeBao(t, tc.script...)
			s.policies = tc.policies
			f, sink := newSinkFixture(t, s, tc.file)
			f.config.Sinks[0].Owner = tc.owner
			sink.Owner = tc.owner
			_, err := f.FillSink(t.Context(), sink)
			var stepErr *StepError
			if !errors.As(err, &stepErr) || stepErr.Step != tc.step || tc.want != nil && !errors.Is(err, tc.want) || !strings.Contains(err.Error(), tc.wantErr) {
				t.Errorf("%v", err)
			}
			if !strings.Contains(errhint.Of(err), tc.hint) {
				t.Errorf("hint %q", errhint.Of(err))
			}
			if fileExists(tc.file) {
				t.Error("a token was written")
			}
			if status := f.State().Sinks[0]; status.Failure == nil || status.Failure.Step != tc.step || !status.Missing || !status.Until.IsZero() {
				t.Errorf("status %+v", status)
			}
		})
	}
}

func TestSinkKeepsOldTokenIfLoginFails(t *testing.T) {
	s := newFakeBao(t, "", string(attest.RuleBootPolicy))
	f, sink := newSinkFixture(t, s, filepath.Join(tmpfsTempDir(t), "token"))
	first, err := f.FillSink(t.Context(), sink)
	must.OK(t, err)
	if _, err := f.FillSink(t.Context(), sink); !IsRejected(err) {
		t.Errorf("%v", err)
	}
	if status := f.State().Sinks[0]; status.Missing || !status.Until.Equal(first.Until) || status.Failure == nil || status.Failure.Rule != "boot-policy" {
		t.Errorf("status %+v", status)
	}
	f.config.Sinks[0].Role = "another" // no token has been written for this role
	if status := f.State().Sinks[0]; !status.Until.IsZero() || status.Failure != nil {
		t.Errorf("status %+v", status)
	}
}

// A login must wait while a renewal holds the TPM lock, whereas a reconcile pass must skip the TPM.
// The agent of a newer configuration shares the same lock.
func TestLoginWaitsForTPMLock(t *testing.T) {
	f, sink := newSinkFixture(t, newFakeBao(t), filepath.Join(tmpfsTempDir(t), "token"))
	must.OK(t, f.tpmLock.Acquire(t.Context(), 1))
	shortCtx, cancel := context.WithTimeout(t.Context(), 50*time.Millisecond)
	defer cancel()
	if _, err := f.FillSink(shortCtx, sink); !errors.Is(err, context.DeadlineExceeded) {
		t.Errorf("%v", err)
	}
	var wg sync.WaitGroup
	for range 3 {
		wg.Go(func() {
			if _, err := f.FillSink(t.Context(), sink); err != nil {
				t.Error(err)
			}
		})
	}
	successor := newRestartedAgent(f.Agent, "another") // agent of the next configuration
	successor.InheritFrom(f.Agent)
	if successor.tpmLock.TryAcquire(1) {
		t.Error("two agents of one process open the TPM at once")
	}
	if f.inspectTPM(t.Context(), new(State)) != "" {
		t.Error("a reconcile pass opens the TPM during a renewal")
	}
	f.tpmLock.Release(1)
	wg.Wait()
}

// A file that the agent never wrote to belongs to another program, even if the configuration has
// named it by mistake.
func TestRemoveStaleTokensKeepsUnmanagedFile(t *testing.T) {
	file := filepath.Join(tmpfsTempDir(t), "theirs")
	must.OK(t, os.WriteFile(file, []byte("another token"), 0o600))
	f, sink := newSinkFixture(t, newFakeBao(t), file)
	f.config.Sinks[0].Owner = "no-such-user"
	sink.Owner = "no-such-user"
	if _, err := f.FillSink(t.Context(), sink); err == nil {
		t.Fatal("filled")
	}
	f.config.Sinks = nil
	f.RemoveStaleTokens()
	if !fileExists(file) || len(f.loadState().Sinks) > 0 {
		t.Errorf("it is gone, or remembered: %v", f.loadState().Sinks)
	}
}

func TestTokenOriginDiffersPerServerConfig(t *testing.T) {
	seen := map[string]bool{}
	for _, o := range []config.OpenBao{
		{AuthPath: "team/tpm"}, {Namespace: "team/", AuthPath: "tpm"}, {Addresses: []string{"a", "b"}}, {Addresses: []string{"a b"}}, {TLSServerName: "x"}, {CAFile: "x"},
	} {
		a := &Agent{config: &config.Config{OpenBao: o}}
		if seen[a.TokenOrigin()] {
			t.Errorf("%+v: %s again", o, a.TokenOrigin())
		}
		seen[a.TokenOrigin()] = true
	}
}

// Other files in the token's directory must be preserved.
func TestTokenOfUnconfiguredSinkIsRemoved(t *testing.T) {
	s := newFakeBao(t)
	f, sink := newSinkFixture(t, s, filepath.Join(tmpfsTempDir(t), "token"))
	must.Get(f.FillSink(t.Context(), sink))(t)
	otherFile := sink.File + ".other"
	must.OK(t, os.WriteFile(otherFile, nil, 0o600))
	f.RemoveStaleTokens()
	if !fileExists(sink.File) {
		t.Fatal("a token that is configured is gone")
	}
	f.config.Sinks = nil
	must.OK(t, os.Chmod(filepath.Dir(sink.File), 0o777))
	f.RemoveStaleTokens() // must not remove anything from a world-writable directory
	if !fileExists(sink.File) {
		t.Error("the token was removed from a world-writable directory")
	}
	must.OK(t, os.Chmod(filepath.Dir(sink.File), 0o755))
	f.RemoveStaleTokens()
	if fileExists(sink.File) || !fileExists(otherFile) {
		t.Error("the token is there, or another file is gone")
	}
	if sinks := f.loadState().Sinks; len(sinks) > 0 {
		t.Errorf("remembered: %v", sinks)
	}
}
