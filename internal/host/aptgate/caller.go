// SPDX-License-Identifier: Apache-2.0

package aptgate

import (
	"context"
	"os"
	"strings"
	"time"

	"github.com/prometheus/procfs"

	"funlab.casa/omen/internal/util/sleep"
)

// EndWithApt returns a context that ends when apt or dpkg is killed. The hook would otherwise keep its lock, and block
// the next run. That program is the hook's parent, or the parent of its shell.
func EndWithApt(ctx context.Context) (context.Context, func()) {
	ctx, cancel := context.WithCancel(ctx)
	first := ancestors()
	go func() {
		defer cancel()
		for sleep.For(ctx, 200*time.Millisecond) {
			if ancestors() != first {
				return
			}
		}
	}()
	return ctx, cancel
}

// ancestors returns the parent's PID and, if the parent is a shell, the PID of its parent. An orphan gets a new parent.
func ancestors() (pids [2]int) {
	pids[0] = os.Getppid()
	parent, err := procfs.NewProc(pids[0])
	if err != nil {
		return pids
	}
	if stat, err := parent.Stat(); err == nil && strings.HasSuffix(stat.Comm, "sh") {
		pids[1] = stat.PPID
	}
	return pids
}
