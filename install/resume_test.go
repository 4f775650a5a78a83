// SPDX-License-Identifier: Apache-2.0

package install

import (
	"crypto/x509"
	"errors"
	"os"
	"strings"
	"testing"
	"time"

	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/nstest"
)

// slowReloadScript stops nginx, waits until the test creates /srv/go-on, and starts nginx again.
const slowReloadScript = `#!/bin/sh
echo >>/srv/starts
[ ! -e /srv/web/nginx.pid ] || kill "$(cat /srv/web/nginx.pid)"
while [ ! -e /srv/go-on ]; do sleep 0.05; done
rm /srv/go-on
[ ! -e /srv/fails-early ] || exit 1
while [ -e /srv/web/nginx.pid ]; do sleep 0.05; done
setsid "$1" -c /srv/web/nginx.conf -e /srv/web/error.log >/dev/null 2>&1 &
while [ ! -s /srv/web/nginx.pid ]; do sleep 0.05; done
[ ! -e /srv/fails-late ]
`

// slowReloadFixture is a sandbox whose service is down for as long as its reload command runs.
type slowReloadFixture struct{ *sandbox }

func newSlowReloadFixture(t *testing.T) slowReloadFixture {
	t.Helper()
	nginx := requireExecutable(t, "nginx", "apt-get install nginx-light")
	s := slowReloadFixture{newSandbox(t, "web", x509.ExtKeyUsageServerAuth)}
	s.mkdir("/srv/web/tmp", 0o700)
	s.write("/srv/web/nginx.conf", nginxConfig)
	s.write("/srv/restart-stack", slowReloadScript)
	must.OK(t, os.Chmod("/srv/restart-stack", 0o755))
	s.item.Files = Files{Combined: "web.pem"}
	s.item.Service = Service{Action: ActReload, Probe: "127.0.0.1:8443", Reload: []string{"/srv/restart-stack", nginx}}
	return s
}

func (s slowReloadFixture) unblockReload() { s.write("/srv/go-on", "") }

// deliver installs item with a one-second outage limit, so that a blocked reload is postponed
// quickly. omen-agent waits for half a minute.
func (s slowReloadFixture) deliver(item Item) *Delivery {
	s.t.Helper()
	shortOutage := *s.installer
	shortOutage.Outage = time.Second
	deliveries, err := Deliver(s.t.Context(), []Order{{Installer: &shortOutage, Items: []Item{item}}}, func(Stage) {})
	must.OK(s.t, err)
	return deliveries[0]
}

// resume checks that the delivery is still pending, unblocks the reload command, and then resumes
// the delivery.
func (s slowReloadFixture) resume() *Delivery {
	s.t.Helper()
	tooEarly := func(stage Stage) { s.t.Errorf("stage %s began while the command was running", stage) }
	if d, err := s.installer.Resume(s.t.Context(), []Item{s.item}, tooEarly); err != nil || d == nil || d.Reloading == nil {
		s.t.Fatalf("while it runs: %+v, %v", d, err)
	}
	s.unblockReload()
	must.OK(s.t, s.installer.AwaitReload(s.t.Context(), []Item{s.item}))
	d, err := s.installer.Resume(s.t.Context(), []Item{s.item}, func(Stage) {})
	must.OK(s.t, err)
	return d
}

func (s slowReloadFixture) checkServedCertificate(item Item) {
	s.t.Helper()
	if got, err := s.servedSerial(); err != nil || got != leafSerial(s.t, item) {
		s.t.Errorf("served: %s (%v), not %s", got, err, leafSerial(s.t, item))
	}
}

// TestSlowReloadIsPostponedAndResumed checks that, while a reload command runs, the lock is free,
// the certificate set cannot be changed, and the command is not started again. After the command
// exits, the set is committed, or rolled back with the same command.
func TestSlowReloadIsPostponedAndResumed(t *testing.T) {
	if !nstest.Enter(t) {
		return
	}
	s := newSlowReloadFixture(t)
	first, second, third := s.newItem(), s.newItem(), s.newItem()
	if d := s.deliver(first); d.Err != nil {
		t.Fatal(d.Err)
	}
	s.start(s.item.Service.Reload[1], "-c", "/srv/web/nginx.conf", "-e", "/srv/web/error.log")
	s.waitForFile("/srv/web/nginx.pid")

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
	s.checkServedCertificate(second)
	s.checkNothingPending()

	s.write("/srv/fails-early", "")
	if d := s.deliver(third); d.Err != nil || d.Reloading == nil {
		t.Fatalf("%+v", d)
	}
	savedOutage := s.installer.Outage
	s.installer.Outage = time.Second
	if d := s.resume(); d.Err == nil || !strings.Contains(d.Err.Error(), "exit status 1") || d.Reloading == nil || d.RolledBack {
		t.Errorf("failed: %+v", d)
	}
	must.OK(t, os.Remove("/srv/fails-early"))
	s.installer.Outage = savedOutage
	if d := s.resume(); d.Err != nil || !d.RolledBack {
		t.Errorf("back: %+v", d)
	}
	s.checkServedCertificate(second)
	s.checkNothingPending()
	if starts, err := os.ReadFile("/srv/starts"); err != nil || len(starts) != 3 {
		t.Errorf("started %d times, %v", len(starts), err)
	}

	s.write("/srv/fails-late", "")
	if d := s.deliver(third); d.Err != nil || d.Reloading == nil {
		t.Fatalf("%+v", d)
	}
	if d := s.resume(); d.Err != nil || must.Get(s.installer.State(nil))(t).ReloadFailure == "" {
		t.Errorf("failed after the restart: %+v", d)
	}
	s.checkServedCertificate(third)
	s.checkNothingPending()
}

// checkNothingPending checks that there is no unfinished installation, pending reload or stopped
// service.
func (s slowReloadFixture) checkNothingPending() {
	s.t.Helper()
	if current, err := s.installer.Current(); err != nil || current.Unproven || current.Reloading != nil || len(current.Down) > 0 {
		s.t.Errorf("%+v, %v", current, err)
	}
	if d, err := s.installer.Resume(s.t.Context(), []Item{s.item}, func(Stage) {}); d != nil || err != nil {
		s.t.Errorf("to be finished: %+v, %v", d, err)
	}
}

// The live directory no longer exists when the rollback of a first installation is resumed. The
// rollback must still complete.
func TestSlowRollbackOfFirstInstallCompletes(t *testing.T) {
	if !nstest.Enter(t) {
		return
	}
	s := newSlowReloadFixture(t)
	s.write("/srv/restart-stack", "#!/bin/sh\nwhile [ ! -e /srv/go-on ]; do sleep 0.05; done\nrm /srv/go-on\n! rm /srv/fails\n")
	must.OK(t, os.Chmod("/srv/restart-stack", 0o755))
	s.write("/srv/fails", "")
	s.item.Service.Probe, s.installer.Outage = "", time.Second
	if d := s.deliver(s.newItem()); d.Err != nil || d.Reloading == nil {
		t.Fatalf("%+v", d)
	}
	if d := s.resume(); d.Err == nil || d.Reloading == nil {
		t.Fatalf("failed: %+v", d)
	}
	if d := s.resume(); d.Err != nil || !d.RolledBack || s.installer.Reloading() != nil {
		t.Errorf("back: %+v", d)
	}
}
