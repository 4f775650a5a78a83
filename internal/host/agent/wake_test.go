// SPDX-License-Identifier: Apache-2.0

package agent

import (
	"log/slog"
	"os"
	"strings"
	"testing"
	"time"

	"funlab.casa/omen/install"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/wait"
)

func TestWakeReachesDaemon(t *testing.T) {
	var log strings.Builder
	a := &Agent{installer: &install.Installer{Root: t.TempDir()}, log: slog.New(slog.NewTextHandler(&log, nil))}
	a.WakeDaemon()
	must.OK(t, os.MkdirAll(a.root()+install.DefaultRunDir, 0o700))
	must.OK(t, os.WriteFile(a.wakeSocket(), nil, 0o600)) // refuses connections, like the socket of a killed daemon
	a.WakeDaemon()
	woken, stop := a.ListenForWake(t.Context())
	if log.Len() > 0 {
		t.Fatalf("unexpected warning: %s", &log)
	}
	if mode := must.Get(os.Stat(a.wakeSocket()))(t).Mode(); mode.Perm() != 0o600 {
		t.Errorf("the socket has mode %s", mode)
	}
	a.WakeDaemon()
	wait.For(t, time.Minute, "the daemon is woken", func() bool { return len(woken) == 1 })

	_, stopSecond := a.ListenForWake(t.Context())
	stopSecond()
	if err := a.connectToDaemon(); err != nil {
		t.Errorf("a second daemon removed the socket: %v", err)
	}
	stop()
	if fileExists(a.wakeSocket()) {
		t.Error("the socket remains")
	}
}
