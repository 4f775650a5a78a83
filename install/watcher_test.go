// SPDX-License-Identifier: Apache-2.0

package install

import (
	"crypto/tls"
	"io"
	"log"
	"net/http"
	"net/http/httptest"
	"os"
	"sync"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"funlab.casa/omen/internal/testutil/must"
)

// A fileWatcher is a fake service that reloads its certificate only when inotify reports that the
// file was deleted.
type fileWatcher struct {
	crt, key string
	inotify  int

	mu   sync.Mutex
	pair *tls.Certificate
}

func (w *fileWatcher) certificate(*tls.ClientHelloInfo) (*tls.Certificate, error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if size, _ := unix.Read(w.inotify, make([]byte, 4096)); size <= 0 && w.pair != nil {
		return w.pair, nil
	}
	if _, err := unix.InotifyAddWatch(w.inotify, w.crt, unix.IN_DELETE_SELF); err != nil {
		return nil, err
	}
	pair, err := tls.LoadX509KeyPair(w.crt, w.key)
	w.pair = &pair
	return w.pair, err
}

// startFileWatcher starts a TLS server that uses a fileWatcher, and returns its address.
func (h *testHost) startFileWatcher() string {
	inotify, err := unix.InotifyInit1(unix.IN_NONBLOCK | unix.IN_CLOEXEC)
	must.OK(h.t, err)
	h.t.Cleanup(func() { unix.Close(inotify) })
	watcher := &fileWatcher{crt: h.path("etc/web/omen/web.crt"), key: h.path("etc/web/omen/web.key"), inotify: inotify}
	server := httptest.NewUnstartedServer(http.NotFoundHandler())
	server.Config.ErrorLog = log.New(io.Discard, "", 0)
	server.TLS = &tls.Config{MinVersion: tls.VersionTLS12, GetCertificate: watcher.certificate}
	server.StartTLS()
	h.t.Cleanup(server.Close)
	return server.Listener.Addr().String()
}

func TestInstallWithFileWatchingService(t *testing.T) {
	t.Parallel()
	h := newTestHost(t)
	h.installer.Outage = 10 * time.Second
	must.OK(t, h.renew(h.webItem()))
	watched := Service{Action: ActNone, Probe: h.startFileWatcher()}
	served, next := h.webItem(), h.webItem()
	served.Service, next.Service = watched, watched
	if d := deliverItem(t, h.installer, served); d.Err != nil || len(d.Doubts) > 0 {
		t.Fatalf("%v, doubts %v", d.Err, d.Doubts)
	}

	// The rollback waits until the watcher presents the previous certificate.
	var backup os.FileInfo
	h.installAndRollBack(func() { backup = must.Get(os.Stat(h.path("etc/web/omen/.omen-next/old.web.key")))(t) }, next)
	restored, err := os.Stat(h.path("etc/web/omen/web.key"))
	must.OK(t, err)
	if !os.SameFile(backup, restored) || h.read("etc/web/omen/web.key") != string(served.Key) {
		t.Error("the rollback did not use the backup, so it needs free space")
	}
}
