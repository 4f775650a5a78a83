// SPDX-License-Identifier: Apache-2.0

package install

import (
	"crypto/tls"
	"crypto/x509"
	"errors"
	"io"
	"log"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"funlab.casa/omen/internal/keylime"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/nstest"
	"funlab.casa/omen/internal/testutil/testca"
	"funlab.casa/omen/internal/util/errhint"
)

// deliverItem installs one item with Deliver and returns the result.
func deliverItem(t *testing.T, installer *Installer, item Item) *Delivery {
	t.Helper()
	all, err := Deliver(t.Context(), []Order{{Installer: installer, Items: []Item{item}}}, func(Stage) {})
	must.OK(t, err)
	return all[0]
}

// TestRSAOnlyCiphersCauseRollbackWithHint runs nginx with a manually installed RSA certificate and
// only RSA cipher suites. nginx must keep serving that certificate, and the error must name the key
// type as the cause.
func TestRSAOnlyCiphersCauseRollbackWithHint(t *testing.T) {
	if !nstest.Enter(t) {
		return
	}
	nginx := requireExecutable(t, "nginx", "apt-get install nginx-light")
	s := newSandbox(t, "web", x509.ExtKeyUsageServerAuth)
	s.mkdir("/srv/web/tmp", 0o700)
	s.mkdir("/srv/web/omen", 0o755)
	s.write("/srv/web/nginx.conf", strings.ReplaceAll(nginxConfig, "listen 127.0.0.1:8443 ssl;",
		"listen 127.0.0.1:8443 ssl; ssl_protocols TLSv1.2; ssl_ciphers ECDHE-RSA-AES128-GCM-SHA256;"))
	old := s.newItem()
	old.Chain, old.Key = s.ca.Issue(t, testca.LeafOptions{Name: "localhost", Usages: testca.ServerUsage(), Key: testca.NewRSAKey(t)})
	s.write("/srv/web/omen/web.pem", string(old.Key)+string(old.Chain))
	arguments := []string{"-c", "/srv/web/nginx.conf", "-e", "/srv/web/error.log"}
	s.item.Files = Files{Combined: "web.pem"}
	s.item.Service = Service{Action: ActReload, Probe: "127.0.0.1:8443", Reload: append(append([]string{nginx}, arguments...), "-s", "reload")}
	s.start(nginx, arguments...)
	s.installer.Outage = 2 * time.Second
	for range 2 {
		d := deliverItem(t, s.installer, s.newItem())
		if d.Err == nil || !d.RolledBack || !strings.Contains(d.Err.Error(), "RSA") || !strings.Contains(errhint.Of(d.Err), "ECDSA") {
			t.Errorf("%v, hint %q, rolled back %v", d.Err, errhint.Of(d.Err), d.RolledBack)
		}
		if got, err := s.servedSerial(); err != nil || got != leafSerial(t, old) {
			t.Errorf("served: %s, %v; before %s", got, err, leafSerial(t, old))
		}
	}
}

// A fakeWebServer is a TLS server that reloads its files some time after its trigger file is
// touched. It can read a key only if uid owns it. Like some real programs, it keeps running without
// a certificate if loading fails.
type fakeWebServer struct {
	t             *testing.T
	crt, key      string
	reloadTrigger string // file that the reload command touches
	uid           uint32
	reloadDelay   time.Duration
	ready         func() bool // if set, reloading waits until this returns true
	mu            sync.Mutex
	loadedAt      time.Time
	pair          *tls.Certificate
}

func (s *fakeWebServer) load() {
	s.pair = nil
	info, err := os.Stat(s.key)
	if err != nil || info.Sys().(*syscall.Stat_t).Uid != s.uid {
		return
	}
	if pair, err := tls.LoadX509KeyPair(s.crt, s.key); err == nil {
		s.pair = &pair
	}
}

func (s *fakeWebServer) certificate(*tls.ClientHelloInfo) (*tls.Certificate, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	info, err := os.Stat(s.reloadTrigger)
	if err == nil && info.ModTime().After(s.loadedAt) && time.Since(info.ModTime()) > s.reloadDelay && (s.ready == nil || s.ready()) {
		s.loadedAt = info.ModTime()
		s.load()
	}
	if s.pair == nil {
		return nil, errors.New("no certificate")
	}
	return s.pair, nil
}

// start starts the server, and returns item with a service configuration that probes and reloads
// it.
func (s *fakeWebServer) start(item Item) Item {
	s.load()
	server := httptest.NewUnstartedServer(http.NotFoundHandler())
	server.Config.ErrorLog = log.New(io.Discard, "", 0)
	server.TLS = &tls.Config{MinVersion: tls.VersionTLS12, GetCertificate: s.certificate}
	server.StartTLS()
	server.TLS.Certificates = nil
	s.t.Cleanup(server.Close)
	item.Service = Service{Action: ActReload, Probe: server.Listener.Addr().String(), Reload: []string{"/usr/bin/touch", s.reloadTrigger}}
	return item
}

func presentedDER(t *testing.T, address string) string {
	t.Helper()
	config := &tls.Config{InsecureSkipVerify: true} //nolint:gosec // the test only compares the presented certificate
	conn, err := tls.DialWithDialer(&net.Dialer{Timeout: 20 * time.Second}, "tcp", address, config)
	if err != nil {
		return err.Error()
	}
	defer conn.Close()
	return string(conn.ConnectionState().PeerCertificates[0].Raw)
}

// TestFirstInstallKeepsServiceAvailable checks that a service that served a certificate before the
// first installation still serves one afterwards. If the service cannot use the new files, and only
// then, its original files must be restored unchanged.
func TestFirstInstallKeepsServiceAvailable(t *testing.T) {
	const serviceOwner = 4711
	for name, tc := range map[string]struct {
		keyUID         uint32        // owner of the original key
		usesOtherFiles bool          // whether the service reads files outside the set's directory
		reloadDelay    time.Duration // delay before the service reloads
		expired        bool          // whether the original certificate has expired
		owner          string        // configured key owner
		want           string        // substring of the error or hint; empty for success
		wantUnverified int
	}{
		"reads the new files":          {},
		"reads them later":             {reloadDelay: time.Second},
		"gets a key of its own":        {keyUID: serviceOwner},
		"cannot read the new key":      {keyUID: serviceOwner, owner: "root", want: `owner = "keylime"`},
		"the same, with an old expiry": {keyUID: serviceOwner, owner: "root", expired: true, want: `owner = "keylime"`},
		"names other files":            {usesOtherFiles: true, wantUnverified: 1},
		"never reads again":            {reloadDelay: time.Hour, want: "is served"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			h := newTestHost(t)
			h.installer.Outage = 3 * time.Second
			item := h.webItem()
			item.Files.Owner = tc.owner
			want := testca.LeafOptions{Name: "old.test", Usages: testca.ServerUsage()}
			if tc.expired {
				want.NotAfter = time.Now().Add(-time.Minute)
			}
			dir := "etc/web/omen"
			if tc.usesOtherFiles {
				dir = "etc/elsewhere"
			}
			chain, key := testca.New(t, "manual setup").Issue(t, want)
			h.write(dir+"/web.crt", string(chain), 0o644)
			h.write(dir+"/web.key", string(key), 0o400)
			must.OK(t, os.Chown(h.path(dir+"/web.key"), int(tc.keyUID), int(tc.keyUID)))
			server := &fakeWebServer{t: t, crt: h.path(dir + "/web.crt"), key: h.path(dir + "/web.key"), reloadTrigger: h.path("reload-trigger"), uid: tc.keyUID, reloadDelay: tc.reloadDelay}
			item = server.start(item)
			before, files := presentedDER(t, item.Service.Probe), h.snapshot("etc")

			d := deliverItem(t, h.installer, item)
			reloadDelay := presentedDER(t, item.Service.Probe)
			if tc.want == "" {
				if d.Err != nil || len(d.Doubts) != tc.wantUnverified {
					t.Errorf("%v, doubts %v", d.Err, d.Doubts)
				}
				if !tc.usesOtherFiles && reloadDelay != string(parseChain(t, item)[0].Raw) {
					t.Errorf("the new certificate is not served")
				}
				return
			}
			if d.Err == nil || !d.RolledBack || !strings.Contains(d.Err.Error()+errhint.Of(d.Err), tc.want) {
				t.Errorf("%v, hint %q, rolled back %v", d.Err, errhint.Of(d.Err), d.RolledBack)
			}
			if reloadDelay != before {
				t.Errorf("the old certificate is not served: %q", reloadDelay)
			}
			if diff := cmp.Diff(files, h.snapshot("etc")); diff != "" {
				t.Error(diff)
			}
			if mode, keyUID := h.modeAndOwner(dir + "/web.key"); mode != 0o400 || keyUID != int(tc.keyUID) {
				t.Errorf("key: mode %o of %d", mode, keyUID)
			}
		})
	}
}

func TestSlowServiceDoesNotBlockOtherServices(t *testing.T) {
	t.Parallel()
	slow, fast := newTestHost(t), newTestHost(t)
	var orders []Order
	var fakes []*fakeWebServer
	for _, h := range []*testHost{slow, fast} {
		item := h.webItem()
		server := &fakeWebServer{t: t, crt: h.path("etc/web/omen/web.crt"), key: h.path("etc/web/omen/web.key"), reloadTrigger: h.path("reload-trigger")}
		must.OK(t, h.renew(item))
		item = server.start(item)
		item.Chain, item.Key = h.ca.Issue(t, testca.LeafOptions{Name: "web.test", Usages: testca.ServerUsage()})
		orders = append(orders, Order{Installer: h.installer, Items: []Item{item}})
		fakes = append(fakes, server)
	}
	// The slow service reloads only after the fast one was reloaded. If the certificate sets ran
	// strictly in sequence, the delivery would time out.
	fakes[0].ready = func() bool {
		_, err := os.Stat(fakes[1].reloadTrigger)
		return err == nil
	}
	slow.installer.Outage = time.Minute
	deliveries, err := deliverOrders(t.Context(), orders, func(Stage) {}, 10*time.Millisecond)
	must.OK(t, err)
	for _, d := range deliveries {
		if d.Err != nil || len(d.Doubts) > 0 {
			t.Errorf("%v, doubts %v", d.Err, d.Doubts)
		}
	}
}

// TestServiceWithoutTLSIsMarkedUnverified covers a service that is not configured for TLS
// yet. The installation must not wait long for its port.
func TestServiceWithoutTLSIsMarkedUnverified(t *testing.T) {
	if !nstest.Enter(t) {
		return
	}
	s := newSandbox(t, "web", x509.ExtKeyUsageServerAuth)
	s.installer.Outage = 0
	s.item.Service = Service{Action: ActRestart, Probe: "127.0.0.1:8443", PIDFile: "/run/sleep.pid", Start: []string{"/bin/sleep", "1000"}}
	for _, step := range []string{"starts", "restarts"} {
		start := time.Now()
		d := deliverItem(t, s.installer, s.newItem())
		if d.Err != nil || len(d.Doubts) != 1 || !strings.Contains(d.Doubts[0].Reason, "refused") {
			t.Errorf("%s: %v, doubts %v", step, d.Err, d.Doubts)
		}
		if elapsed := time.Since(start); elapsed >= minStartTimeout {
			t.Errorf("%s: its port was waited for: %s", step, elapsed)
		}
		s.waitForFile("/run/sleep.pid")
	}
	s.item.Service.Start = []string{"/bin/sleep", "never"} // an invalid argument makes the next start fail
	if d := deliverItem(t, s.installer, s.newItem()); d.Err == nil {
		t.Error("no error although a running service has exited")
	}
}

func TestDeliveryListsOnlyRestartedServices(t *testing.T) {
	for name, tc := range map[string]struct {
		service    Service
		wantListed int
	}{
		"reloaded":          {Service{Action: ActReload, Reload: []string{"/bin/true"}}, 1},
		"nothing listens":   {Service{Action: ActReload, Reload: []string{"/bin/true"}, Probe: "127.0.0.1:1"}, 0},
		"watches its files": {Service{Action: ActNone, Unit: "omen-test-watcher.service"}, 0},
	} {
		h := newTestHost(t)
		item := h.webItem()
		item.Service = tc.service
		if d := deliverItem(t, h.installer, item); d.Err != nil || len(d.Services) != tc.wantListed {
			t.Errorf("%s: %v, %v", name, d.Services, d.Err)
		}
	}
}

func TestServiceFollowsOrderBackAndRollback(t *testing.T) {
	t.Parallel()
	h := newTestHost(t)
	wantServed := func(item Item) {
		t.Helper()
		if got, want := h.servedSerial(keylime.Registrar), leafSerial(t, item); got != want {
			t.Errorf("the service presents %s, want %s", got, want)
		}
	}
	newItem := func() Item { return h.item("registrar", keylime.Registrar) }
	first, second, third := newItem(), newItem(), newItem()
	must.OK(t, h.renew(first))
	must.OK(t, h.renew(second))
	wantServed(second)

	must.OK(t, h.deliver(Order{Installer: h.installer, Items: withoutPEM([]Item{second}), Back: true}).Err)
	wantServed(first)

	h.installAndRollBack(func() { wantServed(third) }, third)
	wantServed(first)
}
