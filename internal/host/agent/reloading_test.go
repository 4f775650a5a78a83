// SPDX-License-Identifier: Apache-2.0

package agent

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"funlab.casa/omen/install"
	"funlab.casa/omen/internal/host/config"
)

// waitingScript notes that it runs, and goes on until the test lets it, or makes it fail.
const waitingScript = `#!/bin/sh
echo >>"$0.starts"
while [ ! -e "$0.go-on" ]; do sleep 0.05; done
rm "$0.go-on"
[ ! -e "$0.fails" ]
`

// slowly is several, of which the set web has a reload command that takes its time.
func slowly(t *testing.T) (a *Agent, script string) {
	t.Helper()
	a, _ = several(t)
	script = filepath.Join(t.TempDir(), "restart-stack")
	place(t, script, waitingScript)
	if err := os.Chmod(script, 0o755); err != nil {
		t.Fatal(err)
	}
	a.config.Certificates[1].Service = config.Service{Action: config.Reload, Reload: []string{script}}
	a.install.Outage = time.Second // as half a minute is for a busy agent
	a.Lasting = true
	t.Cleanup(func() {
		for round := 0; a.sets()[1].install.Reloading() != nil; round++ {
			if round == 10 {
				t.Fatal("the installation does not end")
			}
			place(t, script+".go-on", "")
			if err := a.sets()[1].install.AwaitReload(context.Background(), a.sets()[1].items); err != nil {
				t.Fatal(err)
			}
			a.finishReload(context.Background(), a.sets()[1])
		}
	})
	return a, script
}

// TestOthersAreRenewedDuringAReload: a reload command that needs its time holds up its own set
// and no other. Status tells of it; when it has ended, the set is proven.
func TestOthersAreRenewedDuringAReload(t *testing.T) {
	a, script := slowly(t)
	if err := a.deployed(t); err != nil {
		t.Fatal(err)
	}
	status, err := a.Status()
	if err != nil || len(status.Reloading) != 1 || status.Reloading[0].Certificate != "web" || status.Reloading[0].Command != script || status.Reloading[0].Ended || status.Unproven || !status.NextRenewal.After(a.now()) {
		t.Fatalf("%+v, %v", status, err)
	}
	if r := a.ordered(t); len(r.orders) != 2 || r.orderOf("web") != nil {
		t.Errorf("orders: %v", r.orders)
	}
	if _, err := a.Renew(t.Context(), []Reason{{causeTime, "web"}}); !errors.Is(err, install.ErrReloading) || a.State().Failure != nil {
		t.Errorf("web alone: %v", err)
	}
	if err := a.deployed(t, "other"); err != nil {
		t.Errorf("meanwhile: %v", err)
	}
	if !look(t, a).Soon {
		t.Error("it still runs, and is not looked at again")
	}
	place(t, script+".go-on", "")
	web := a.sets()[1]
	err = web.install.AwaitReload(t.Context(), web.items)
	if status, unread := a.Status(); unread != nil || len(status.Reloading) != 1 || !status.Reloading[0].Ended {
		t.Errorf("before the next look: %+v, %v", status, unread)
	}
	if err != nil || look(t, a).Soon {
		t.Errorf("it has ended, and has not: %v", err)
	}
	if status, err = a.Status(); err != nil || len(status.Reloading) > 0 || status.Unproven || status.Generations["web"] != 1 {
		t.Errorf("%+v, %v", status, err)
	}
}

// TestReloadThatFailsLater: the certificate before is taken back by the same command, and the
// failure is noted, as of any renewal.
func TestReloadThatFailsLater(t *testing.T) {
	a, script := slowly(t)
	place(t, script+".go-on", "")
	a.Lasting = false
	if err := a.deployed(t); err != nil {
		t.Fatal(err)
	}
	a.Lasting = true
	place(t, script+".fails", "")
	if err := a.deployed(t, "web"); err != nil {
		t.Fatal(err)
	}
	web := a.sets()[1]
	for range 2 { // there and back
		place(t, script+".go-on", "")
		if err := web.install.AwaitReload(t.Context(), web.items); err != nil {
			t.Fatal(err)
		}
		look(t, a)
		if err := os.RemoveAll(script + ".fails"); err != nil {
			t.Fatal(err)
		}
	}
	status, err := a.Status()
	if err != nil || len(status.Reloading) > 0 || status.Generations["web"] != 1 || status.Failure == nil || status.Failure.Step != StepReload || status.HeldUntil.IsZero() {
		t.Errorf("%+v, %v", status, err)
	}
	if only := look(t, a).Next; !only.At.Equal(status.HeldUntil) || !slices.Equal(only.Reasons, []Reason{{causeConfiguration, "web"}}) {
		t.Errorf("to renew again: %v", only)
	}
}

// TestRenewWaitsForAReload: who renews once is told how it ended; who does not wait ends nothing.
func TestRenewWaitsForAReload(t *testing.T) {
	a, script := slowly(t)
	a.Lasting = false
	ctx, cancel := context.WithCancel(t.Context())
	r := a.ordered(t)
	ended := make(chan error, 1)
	go func() { _, err := r.deploy(ctx); ended <- err }()
	for { // the journal names the command before it has started
		if _, err := os.Stat(script + ".starts"); err == nil {
			break
		}
		select {
		case err := <-ended:
			t.Fatalf("the command did not start: %v", err)
		case <-time.After(10 * time.Millisecond):
		}
	}
	cancel()
	if err := <-ended; err == nil || a.sets()[1].install.Reloading() == nil {
		t.Errorf("interrupted: %v", err)
	}
	time.AfterFunc(time.Second, func() { place(t, script+".go-on", "") })
	if err := a.newRenewal().order(t.Context()); err != nil || a.sets()[1].install.Reloading() != nil {
		t.Errorf("the next renewal: %v", err)
	}
	if starts, err := os.ReadFile(script + ".starts"); err != nil || len(starts) != 1 {
		t.Errorf("started %d times, %v", len(starts), err)
	}
}
