// SPDX-License-Identifier: Apache-2.0

package service

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"testing"
	"time"

	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/wait"
)

// runAlarmScript runs a shell script as an alarm command. The script's $0 is an output file, whose
// content is returned.
func runAlarmScript(ctx context.Context, t *testing.T, timeout time.Duration, script string) (string, error) {
	t.Helper()
	root := t.TempDir()
	out := filepath.Join(root, "out")
	err := AlarmCommand{Words: []string{"/bin/sh", "-c", script, out}, Env: []string{"OMEN_REASON=$(id) 'x'"}, Patience: timeout}.Run(ctx, root)
	if leftovers, _ := os.ReadDir(filepath.Join(root, "run/omen-agent")); len(leftovers) > 0 { //nolint:errcheck // a missing directory has no leftovers
		t.Errorf("left: %v", leftovers)
	}
	text, _ := os.ReadFile(out) //nolint:errcheck // a missing file counts as empty
	return strings.TrimSpace(string(text)), err
}

func TestAlarmCommandRun(t *testing.T) {
	t.Setenv("BAO_TOKEN", "ours")
	if got, err := runAlarmScript(t.Context(), t, time.Minute, `echo "$OMEN_REASON,$BAO_TOKEN,$PWD" >$0`); err != nil || got != "$(id) 'x',,/" {
		t.Errorf("%q, %v", got, err)
	}
	if _, err := runAlarmScript(t.Context(), t, time.Minute, `printf 'no\nroute' >&2; exit 3`); err == nil || err.Error() != "/bin/sh: exit status 3: no route" {
		t.Error(err)
	}
	canceledCtx, cancel := context.WithCancel(t.Context())
	cancel()
	if got, err := runAlarmScript(canceledCtx, t, time.Minute, `echo ran >$0`); !errors.Is(err, context.Canceled) || got != "" {
		t.Errorf("%q, %v", got, err)
	}
}

func TestAlarmCommandIsKilledAfterTimeout(t *testing.T) {
	var child string
	// Increase the timeout until the script has had time to start its child.
	for timeout := 100 * time.Millisecond; child == ""; timeout *= 2 {
		var err error
		if child, err = runAlarmScript(t.Context(), t, timeout, `sleep 600 & echo $! >$0; wait`); err == nil || !strings.Contains(err.Error(), "killed after") {
			t.Fatal(err)
		}
	}
	pid := must.Get(strconv.Atoi(child))(t)
	wait.For(t, time.Minute, "the child process has exited", func() bool { return !processIDOf(pid).alive() })
}
