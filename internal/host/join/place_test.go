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
)

// partVariable has this program do one part of a join in a folder, to be killed in it.
const partVariable = "OMEN_JOIN_PART"

func init() { runtime.LockOSThread() } // strace counts the calls of one thread

func TestMain(m *testing.M) {
	if part, folder, _ := strings.Cut(os.Getenv(partVariable), " "); part != "" {
		if err := play(part, folder); err != nil {
			fmt.Fprintln(os.Stderr, err)
			os.Exit(1)
		}
		os.Exit(0)
	}
	os.Exit(m.Run())
}

// play does what Run does with files.
func play(part, folder string) error {
	p, err := openPlace(folder+"/agent.toml", slog.New(slog.DiscardHandler))
	if err != nil {
		return err
	}
	defer p.close()
	switch part {
	case "takeBack":
		return p.takeBack()
	case "update":
		return failingUpdate(p)
	}
	files := map[string]string{newName: newText, joiningName: "{}", serverCA: "CA", pkiRoot: "root"}
	if _, err := os.Lstat(folder + "/agent.toml"); errors.Is(err, fs.ErrNotExist) {
		files[noneName] = ""
	}
	if err := p.reset(); err != nil {
		return err
	}
	if err := p.write(files, 0o640); err != nil {
		return err
	}
	if err := p.commit(); err != nil || part == "commit" {
		return err
	}
	return p.finish()
}

const (
	oldText = "[tpm]\nek = \"p256\"\n"
	newText = oldText + "\n[openbao]\n"
)

// hosts are those that a join can find: with an agent.toml, and without.
func hosts(t *testing.T, check func(t *testing.T, found func() (folder, before string))) {
	for name, text := range map[string][]byte{"agent.toml": []byte(oldText), "none": nil} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			check(t, func() (folder, before string) {
				folder = t.TempDir()
				if text != nil {
					must.OK(t, os.WriteFile(folder+"/agent.toml", text, 0o600))
				}
				must.OK(t, os.WriteFile(folder+"/people.pem", []byte("theirs"), 0o644))
				return folder, list(t, folder)
			})
		})
	}
}

// list is everything in a folder: names, modes, inodes and texts.
func list(t *testing.T, folder string) string {
	t.Helper()
	var out strings.Builder
	must.OK(t, filepath.WalkDir(folder, func(path string, entry fs.DirEntry, err error) error {
		if err != nil || path == folder {
			return err
		}
		info, err := entry.Info()
		if err != nil {
			return err
		}
		fmt.Fprintf(&out, "%s %s", strings.TrimPrefix(path, folder), info.Mode())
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

func TestTakeBack(t *testing.T) {
	hosts(t, func(t *testing.T, found func() (folder, before string)) {
		folder, before := found()
		must.OK(t, play("commit", folder))
		if text, err := os.ReadFile(folder + "/agent.toml"); err != nil || string(text) != newText {
			t.Errorf("%q, %v", text, err)
		}
		for range 2 {
			must.OK(t, play("takeBack", folder))
			if after := list(t, folder); after != before {
				t.Errorf("not as it was:\n%s\nbut\n%s", before, after)
			}
		}
	})
}

// killedIn runs a part that is killed at the nth call of this name, and reports whether
// it came to that.
func killedIn(t *testing.T, part, folder, call string, nth int) bool {
	t.Helper()
	cmd := exec.CommandContext(t.Context(), "strace", "-f", "-qq", "-o", "/dev/null", "-e", "trace="+call,
		"-e", fmt.Sprintf("inject=%s:signal=KILL:when=%d", call, nth), os.Args[0])
	cmd.Env = append(os.Environ(), partVariable+"="+part+" "+folder)
	out, err := cmd.CombinedOutput()
	var exit *exec.ExitError
	if err != nil && (!errors.As(err, &exit) || exit.Sys().(syscall.WaitStatus).Signal() != syscall.SIGKILL) {
		t.Fatalf("%s: %v\n%s", part, err, out)
	}
	return err != nil
}

// calls are those that change a folder, or make it outlast a power cut.
var calls = []string{"mkdirat", "linkat", "renameat2", "unlinkat", "fsync"}

// TestKilledInAJoin: a join that is killed anywhere leaves the agent.toml of before, or the
// new one with all that it names, and it can be taken back.
func TestKilledInAJoin(t *testing.T) {
	hosts(t, func(t *testing.T, found func() (folder, before string)) {
		kills := map[stage]int{}
		for _, call := range calls {
			for nth, killed := 1, true; killed; nth++ {
				folder, before := found()
				killed = killedIn(t, "finish", folder, call, nth)
				reached := reached(t, folder)
				kills[reached]++
				text, _ := os.ReadFile(folder + "/agent.toml")
				ca, _ := os.ReadFile(folder + "/joined/" + serverCA)
				if reached != stranger && (string(text) != newText || string(ca) != "CA") {
					t.Errorf("killed at %s %d: agent.toml %q, CA %q", call, nth, text, ca)
				}
				if reached == joined {
					continue
				}
				must.OK(t, play("takeBack", folder))
				if after := list(t, folder); after != before {
					t.Errorf("killed at %s %d: not as it was:\n%s\nbut\n%s", call, nth, before, after)
				}
			}
		}
		if kills[stranger] < 10 || kills[joining] < 2 || kills[joined] < 2 {
			t.Errorf("killed %v times in the stages", kills)
		}
	})
}

// TestKilledInTakingBack: it goes on where it was killed.
func TestKilledInTakingBack(t *testing.T) {
	hosts(t, func(t *testing.T, found func() (folder, before string)) {
		kills := 0
		for _, call := range calls {
			for nth, killed := 1, true; killed; nth++ {
				folder, before := found()
				must.OK(t, play("commit", folder))
				if killed = killedIn(t, "takeBack", folder, call, nth); killed {
					kills++
				}
				must.OK(t, play("takeBack", folder))
				if after := list(t, folder); after != before {
					t.Errorf("killed at %s %d: not as it was:\n%s\nbut\n%s", call, nth, before, after)
				}
			}
		}
		if kills < 5 {
			t.Errorf("killed %d times only", kills)
		}
	})
}

func reached(t *testing.T, folder string) stage {
	t.Helper()
	p, err := openPlace(folder+"/agent.toml", slog.New(slog.DiscardHandler))
	must.OK(t, err)
	defer p.close()
	_, err = p.readPresent(folder + "/agent.toml") // as the next join does first
	must.OK(t, err)
	found, _, err := p.standing()
	must.OK(t, err)
	return found
}
