// SPDX-License-Identifier: Apache-2.0

package main

import (
	"io"
	"testing"
	"time"

	"funlab.casa/omen/internal/host/agent"
	"funlab.casa/omen/internal/shared/config"
	"funlab.casa/omen/internal/testutil/wait"
)

// A command that fails may still have installed some certificate sets.
func TestFailedCommandWakesDaemon(t *testing.T) {
	inv := new(cli).newInvocation(t.Context(), "run", io.Discard, io.Discard)
	a, _ := agent.NewReadOnly(&config.Config{}, t.TempDir(), inv.log)
	woken, stop := a.ListenForWake(t.Context())
	defer stop()
	for name, run := range map[string]func(*invocation, *agent.Agent) error{
		"renew":    (&renewCommand{Certificate: []string{"unknown"}}).Run,
		"rollback": (&rollbackCommand{Certificate: "unknown"}).Run,
	} {
		if err := run(inv, a); err == nil {
			t.Errorf("%s accepts an unknown certificate", name)
		}
		wait.For(t, time.Minute, name+" wakes the daemon", func() bool { return len(woken) == 1 })
		<-woken
	}
}
