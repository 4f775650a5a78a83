// SPDX-License-Identifier: Apache-2.0

package join

import (
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"strings"
	"syscall"
	"testing"

	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/testenv"
)

// operationEnv makes the test binary run one file operation of a join instead of the tests, so that
// a test can kill it midway. The value has the format "OPERATION DIR".
const operationEnv = "OMEN_JOIN_PART"

// Keep all operations on one thread, because strace counts system calls per thread.
func init() { runtime.LockOSThread() }

func TestMain(m *testing.M) {
	if operation, dir, _ := strings.Cut(os.Getenv(operationEnv), " "); operation != "" {
		if err := runOperation(operation, dir); err != nil {
			fmt.Fprintln(os.Stderr, err)
			os.Exit(1)
		}
		os.Exit(0)
	}
	os.Exit(m.Run())
}

// runOperation performs the same file operations in dir as Join.Run does. "commit" and "finish" run
// a first join up to that step, "takeBack" rolls it back, and "update" runs an update that fails.
func runOperation(operation, dir string) error {
	d, err := openConfigDir(dir+"/agent.toml", slog.New(slog.DiscardHandler))
	if err != nil {
		return err
	}
	defer d.close()
	switch operation {
	case "takeBack":
		return d.rollBack()
	case "update":
		return runFailingUpdate(d)
	}
	files := map[string]string{draftName: newConfig, joiningDocumentName: "{}", serverCAName: "CA", pkiRootName: "root"}
	if _, err := os.Lstat(dir + "/agent.toml"); errors.Is(err, fs.ErrNotExist) {
		files[markerNoConfig] = ""
	}
	if err := d.resetJoinDir(); err != nil {
		return err
	}
	if err := d.writeFiles(files, 0o640); err != nil {
		return err
	}
	if err := d.commit(); err != nil || operation == "commit" {
		return err
	}
	return d.finish()
}

const (
	oldConfig = "[tpm]\nek = \"p256\"\n"
	newConfig = oldConfig + "\n[openbao]\n"
)

// forEachInitialHost runs check for a host with an agent.toml and for a host without one. Each call
// of newHost creates a fresh directory, and returns it with its initial listing.
func forEachInitialHost(t *testing.T, check func(t *testing.T, newHost func() (dir, before string))) {
	for name, text := range map[string][]byte{"agent.toml": []byte(oldConfig), "none": nil} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			check(t, func() (dir, before string) {
				dir = t.TempDir()
				if text != nil {
					must.OK(t, os.WriteFile(dir+"/agent.toml", text, 0o600))
				}
				must.OK(t, os.WriteFile(dir+"/people.pem", []byte("theirs"), 0o644))
				return dir, listTree(t, dir)
			})
		})
	}
}

// listTree returns a recursive listing of dir with names, modes, inode numbers and file contents.
func listTree(t *testing.T, dir string) string {
	t.Helper()
	var out strings.Builder
	must.OK(t, filepath.WalkDir(dir, func(path string, entry fs.DirEntry, err error) error {
		if err != nil || path == dir {
			return err
		}
		info, err := entry.Info()
		if err != nil {
			return err
		}
		fmt.Fprintf(&out, "%s %s", strings.TrimPrefix(path, dir), info.Mode())
		if info.Mode().IsRegular() {
			text, err := os.ReadFile(path)
			if err != nil {
				return err
			}
			fmt.Fprintf(&out, " %d %q", info.Sys().(*syscall.Stat_t).Ino, text)
		}
		out.WriteString("\n")
		return nil
	}))
	return out.String()
}

func TestRollBackRestoresOriginalFiles(t *testing.T) {
	forEachInitialHost(t, func(t *testing.T, newHost func() (dir, before string)) {
		dir, before := newHost()
		must.OK(t, runOperation("commit", dir))
		if text, err := os.ReadFile(dir + "/agent.toml"); err != nil || string(text) != newConfig {
			t.Errorf("%q, %v", text, err)
		}
		for range 2 {
			must.OK(t, runOperation("takeBack", dir))
			if after := listTree(t, dir); after != before {
				t.Errorf("files were not restored; want\n%s\ngot\n%s", before, after)
			}
		}
	})
}

// runAndKillAt runs an operation in a child process, and uses strace to kill the child at the nth
// call of the given system call. It reports whether the child was killed.
func runAndKillAt(t *testing.T, operation, dir, syscallName string, nth int) bool {
	t.Helper()
	cmd := exec.CommandContext(t.Context(), "strace", "-f", "-qq", "-o", "/dev/null", "-e", "trace="+syscallName,
		"-e", fmt.Sprintf("inject=%s:signal=KILL:when=%d", syscallName, nth), os.Args[0])
	cmd.Env = append(os.Environ(), operationEnv+"="+operation+" "+dir)
	out, err := cmd.CombinedOutput()
	var exitErr *exec.ExitError
	if err != nil && (!errors.As(err, &exitErr) || exitErr.Sys().(syscall.WaitStatus).Signal() != syscall.SIGKILL) {
		t.Fatalf("%s: %v\n%s", operation, err, out)
	}
	return err != nil
}

// mutatingSyscalls lists the system calls that modify a directory or make a change durable.
var mutatingSyscalls = []string{"mkdirat", "linkat", "renameat2", "unlinkat", "fsync"}

// TestKilledJoinCanBeRolledBack kills a join at each mutating system call. Afterwards the host must
// have either the old agent.toml, or the new one together with its CA file. Unless the join has
// finished, a rollback must restore the original files.
func TestKilledJoinCanBeRolledBack(t *testing.T) {
	testenv.Require(t, testenv.Program("strace"))
	forEachInitialHost(t, func(t *testing.T, newHost func() (dir, before string)) {
		kills := map[stage]int{}
		for _, call := range mutatingSyscalls {
			for nth, killed := 1, true; killed; nth++ {
				dir, before := newHost()
				killed = runAndKillAt(t, "finish", dir, call, nth)
				gotStage := stageOf(t, dir)
				kills[gotStage]++
				text, _ := os.ReadFile(dir + "/agent.toml")
				ca, _ := os.ReadFile(dir + "/joined/" + serverCAName)
				if gotStage != stageNotJoined && (string(text) != newConfig || string(ca) != "CA") {
					t.Errorf("killed at %s %d: agent.toml %q, CA %q", call, nth, text, ca)
				}
				if gotStage == stageJoined {
					continue
				}
				must.OK(t, runOperation("takeBack", dir))
				if after := listTree(t, dir); after != before {
					t.Errorf("killed at %s %d: files were not restored; want\n%s\ngot\n%s", call, nth, before, after)
				}
			}
		}
		if kills[stageNotJoined] < 10 || kills[stageJoining] < 2 || kills[stageJoined] < 2 {
			t.Errorf("killed %v times in the stages", kills)
		}
	})
}

// TestKilledRollbackCanBeResumed kills a rollback at each mutating system call, and checks that a
// second rollback restores the original files.
func TestKilledRollbackCanBeResumed(t *testing.T) {
	testenv.Require(t, testenv.Program("strace"))
	forEachInitialHost(t, func(t *testing.T, newHost func() (dir, before string)) {
		kills := 0
		for _, call := range mutatingSyscalls {
			for nth, killed := 1, true; killed; nth++ {
				dir, before := newHost()
				must.OK(t, runOperation("commit", dir))
				killed = runAndKillAt(t, "takeBack", dir, call, nth)
				if killed {
					kills++
				}
				must.OK(t, runOperation("takeBack", dir))
				if after := listTree(t, dir); after != before {
					t.Errorf("killed at %s %d: files were not restored; want\n%s\ngot\n%s", call, nth, before, after)
				}
			}
		}
		if kills < 5 {
			t.Errorf("killed %d times only", kills)
		}
	})
}

func stageOf(t *testing.T, dir string) stage {
	t.Helper()
	d, err := openConfigDir(dir+"/agent.toml", slog.New(slog.DiscardHandler))
	must.OK(t, err)
	defer d.close()
	_, err = d.readCurrentConfig(dir + "/agent.toml") // the first step of the next join
	must.OK(t, err)
	got, _, err := d.readStage()
	must.OK(t, err)
	return got
}
