// SPDX-License-Identifier: Apache-2.0

package install

import (
	"crypto/x509"
	"errors"
	"os"
	"strings"
	"testing"
	"time"

	"funlab.casa/omen/internal/testutil/nstest"
)

// restartStack stops nginx, waits for the test, and starts nginx again.
const restartStack = `#!/bin/sh
echo >>/srv/starts
[ ! -e /srv/web/nginx.pid ] || kill "$(cat /srv/web/nginx.pid)"
while [ ! -e /srv/go-on ]; do sleep 0.05; done
rm /srv/go-on
while [ -e /srv/web/nginx.pid ]; do sleep 0.05; done
setsid "$1" -c /srv/web/nginx.conf -e /srv/web/error.log >/dev/null 2>&1 &
while [ ! -s /srv/web/nginx.pid ]; do sleep 0.05; done
[ ! -e /srv/fails ]
`

// stack is a shop whose service is away as long as its reload command runs.
type stack struct{ *shop }

func newStack(t *testing.T) stack {
	t.Helper()
	nginx := executable(t, "nginx", "apt-get install nginx-light")
	s := stack{newShop(t, "web", x509.ExtKeyUsageServerAuth)}
	s.mkdir("/srv/web/tmp", 0o700)
	s.write("/srv/web/nginx.conf", nginxConfig)
	s.write("/srv/restart-stack", restartStack)
	s.must(os.Chmod("/srv/restart-stack", 0o755))
	s.item.Files = Files{Combined: "web.pem"}
	s.item.Service = Service{Action: ActReload, Probe: "127.0.0.1:8443", Reload: []string{"/srv/restart-stack", nginx}}
	return s
}

func (s stack) goOn() { s.write("/srv/go-on", "") }

// deliver has a second for a reload, as a busy agent has half a minute.
func (s stack) deliver(item Item) *Delivery {
	s.t.Helper()
	hasty := *s.installer
	hasty.Outage = time.Second
	all, err := Deliver(s.t.Context(), []Order{{Installer: &hasty, Items: []Item{item}}}, func(Stage) {})
	s.must(err)
	return all[0]
}

// resume finishes a delivery when its command has ended.
func (s stack) resume() *Delivery {
	s.t.Helper()
	if d, err := s.installer.Resume(s.t.Context(), []Item{s.item}, func(Stage) {}); err != nil || d == nil || d.Reloading == nil {
		s.t.Fatalf("while it runs: %+v, %v", d, err)
	}
	s.goOn()
	s.must(s.installer.AwaitReload(s.t.Context(), []Item{s.item}))
	d, err := s.installer.Resume(s.t.Context(), []Item{s.item}, func(Stage) {})
	s.must(err)
	return d
}

func (s stack) serves(item Item) {
	s.t.Helper()
	if got, err := s.served(); err != nil || got != leafOf(s.t, item) {
		s.t.Errorf("served: %s (%v), not %s", got, err, leafOf(s.t, item))
	}
}

// TestSlowReload: while a reload command runs, the lock is free, its set cannot change, and the
// command is not started again. When it has ended, the set is settled, or taken back by the
// same command.
func TestSlowReload(t *testing.T) {
	if !nstest.Enter(t) {
		return
	}
	s := newStack(t)
	first, second, third := s.fresh(), s.fresh(), s.fresh()
	if d := s.deliver(first); d.Err != nil {
		t.Fatal(d.Err)
	}
	s.start(s.item.Service.Reload[1], "-c", "/srv/web/nginx.conf", "-e", "/srv/web/error.log")
	s.awaitFile("/srv/web/nginx.pid")

	if d := s.deliver(second); d.Err != nil || d.Reloading == nil || d.Reloading.Command != "/srv/restart-stack" {
		t.Fatalf("%+v", d)
	}
	current, err := s.installer.Current()
	if err != nil || current.Unproven || current.Reloading == nil {
		t.Errorf("%+v, %v", current, err)
	}
	if d := s.deliver(third); !errors.Is(d.Err, ErrReloading) {
		t.Errorf("meanwhile: %+v", d)
	}
	if lock, err := s.installer.Lock(); err != nil || lock.Close() != nil {
		t.Errorf("the lock is not free: %v", err)
	}
	if d := s.resume(); d.Err != nil || d.Reloading != nil || len(d.Doubts) > 0 || len(d.Services) != 1 {
		t.Errorf("finished: %+v", d)
	}
	s.serves(second)
	s.settled()

	s.write("/srv/fails", "")
	if d := s.deliver(third); d.Err != nil || d.Reloading == nil {
		t.Fatalf("%+v", d)
	}
	hasty := s.installer.Outage
	s.installer.Outage = time.Second
	if d := s.resume(); d.Err == nil || !strings.Contains(d.Err.Error(), "exit status 1") || d.Reloading == nil || d.RolledBack {
		t.Errorf("failed: %+v", d)
	}
	s.must(os.Remove("/srv/fails"))
	s.installer.Outage = hasty
	if d := s.resume(); d.Err != nil || !d.RolledBack {
		t.Errorf("back: %+v", d)
	}
	s.serves(second)
	s.settled()
	if starts, err := os.ReadFile("/srv/starts"); err != nil || len(starts) != 3 {
		t.Errorf("started %d times, %v", len(starts), err)
	}
}

// settled: nothing is left to be finished.
func (s stack) settled() {
	s.t.Helper()
	if current, err := s.installer.Current(); err != nil || current.Unproven || current.Reloading != nil || len(current.Down) > 0 {
		s.t.Errorf("%+v, %v", current, err)
	}
	if d, err := s.installer.Resume(s.t.Context(), []Item{s.item}, func(Stage) {}); d != nil || err != nil {
		s.t.Errorf("to be finished: %+v, %v", d, err)
	}
}

// TestSlowReloadOfAFirstRollback: the folder is gone by then, and the rollback still ends.
func TestSlowReloadOfAFirstRollback(t *testing.T) {
	if !nstest.Enter(t) {
		return
	}
	s := newStack(t)
	s.write("/srv/restart-stack", "#!/bin/sh\nwhile [ ! -e /srv/go-on ]; do sleep 0.05; done\nrm /srv/go-on\n! rm /srv/fails\n")
	s.must(os.Chmod("/srv/restart-stack", 0o755))
	s.write("/srv/fails", "")
	s.item.Service.Probe, s.installer.Outage = "", time.Second
	if d := s.deliver(s.fresh()); d.Err != nil || d.Reloading == nil {
		t.Fatalf("%+v", d)
	}
	if d := s.resume(); d.Err == nil || d.Reloading == nil {
		t.Fatalf("failed: %+v", d)
	}
	if d := s.resume(); d.Err != nil || !d.RolledBack || s.installer.Reloading() != nil {
		t.Errorf("back: %+v", d)
	}
}
