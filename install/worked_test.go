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

	"funlab.casa/omen/internal/testutil/nstest"
	"funlab.casa/omen/internal/testutil/testca"
	"funlab.casa/omen/internal/util/errhint"
)

// deliver does what the agent does.
func deliver(t *testing.T, installer *Installer, item Item) *Delivery {
	t.Helper()
	all, err := Deliver(t.Context(), []Order{{Installer: installer, Items: []Item{item}}}, func(Stage) {})
	if err != nil {
		t.Fatal(err)
	}
	return all[0]
}

// TestCiphersForRSAOnly: nginx has served a certificate made by hand for long, and its ciphers
// are for RSA keys. It goes on to serve it, and the message names the cause.
func TestCiphersForRSAOnly(t *testing.T) {
	if !nstest.Enter(t) {
		return
	}
	nginx := executable(t, "nginx", "apt-get install nginx-light")
	s := newShop(t, "web", x509.ExtKeyUsageServerAuth)
	s.mkdir("/srv/web/tmp", 0o700)
	s.mkdir("/srv/web/omen", 0o755)
	s.write("/srv/web/nginx.conf", strings.ReplaceAll(nginxConfig, "listen 127.0.0.1:8443 ssl;",
		"listen 127.0.0.1:8443 ssl; ssl_protocols TLSv1.2; ssl_ciphers ECDHE-RSA-AES128-GCM-SHA256;"))
	old := s.fresh()
	old.Chain, old.Key = s.ca.Issue(t, testca.Want{Name: "localhost", Usages: testca.Server(), Key: testca.RSA(t)})
	s.write("/srv/web/omen/web.pem", string(old.Key)+string(old.Chain))
	arguments := []string{"-c", "/srv/web/nginx.conf", "-e", "/srv/web/error.log"}
	s.item.Files = Files{Combined: "web.pem"}
	s.item.Service = Service{Action: ActReload, Probe: "127.0.0.1:8443", Reload: append(append([]string{nginx}, arguments...), "-s", "reload")}
	s.start(nginx, arguments...)
	s.installer.Outage = 2 * time.Second
	for range 2 {
		d := deliver(t, s.installer, s.fresh())
		if d.Err == nil || !d.RolledBack || !strings.Contains(d.Err.Error(), "RSA") || !strings.Contains(errhint.Of(d.Err), "ECDSA") {
			t.Errorf("%v, hint %q, rolled back %v", d.Err, errhint.Of(d.Err), d.RolledBack)
		}
		if got, err := s.served(); err != nil || got != leafOf(t, old) {
			t.Errorf("served: %s, %v; before %s", got, err, leafOf(t, old))
		}
	}
}

// A website is a server that reads its files when it is told, after a while and as its own user. It
// goes on without a certificate where it cannot, as some programs do.
type website struct {
	t        *testing.T
	crt, key string
	told     string // a file that is touched
	uid      uint32
	after    time.Duration
	ready    func() bool // it reads only when this holds; nil: always
	mutex    sync.Mutex
	loaded   time.Time
	pair     *tls.Certificate
}

func (s *website) load() {
	s.pair = nil
	info, err := os.Stat(s.key)
	if err != nil || info.Sys().(*syscall.Stat_t).Uid != s.uid {
		return
	}
	if pair, err := tls.LoadX509KeyPair(s.crt, s.key); err == nil {
		s.pair = &pair
	}
}

func (s *website) certificate(*tls.ClientHelloInfo) (*tls.Certificate, error) {
	s.mutex.Lock()
	defer s.mutex.Unlock()
	info, err := os.Stat(s.told)
	if err == nil && info.ModTime().After(s.loaded) && time.Since(info.ModTime()) > s.after && (s.ready == nil || s.ready()) {
		s.loaded = info.ModTime()
		s.load()
	}
	if s.pair == nil {
		return nil, errors.New("no certificate")
	}
	return s.pair, nil
}

// start has it listen, and gives the item by which it is told.
func (s *website) start(item Item) Item {
	s.load()
	server := httptest.NewUnstartedServer(http.NotFoundHandler())
	server.Config.ErrorLog = log.New(io.Discard, "", 0)
	server.TLS = &tls.Config{MinVersion: tls.VersionTLS12, GetCertificate: s.certificate}
	server.StartTLS()
	server.TLS.Certificates = nil
	s.t.Cleanup(server.Close)
	item.Service = Service{Action: ActReload, Probe: server.Listener.Addr().String(), Reload: []string{"/usr/bin/touch", s.told}}
	return item
}

func presented(t *testing.T, address string) string {
	t.Helper()
	config := &tls.Config{InsecureSkipVerify: true} //nolint:gosec // who issued it does not matter here
	conn, err := tls.DialWithDialer(&net.Dialer{Timeout: 20 * time.Second}, "tcp", address, config)
	if err != nil {
		return err.Error()
	}
	defer conn.Close()
	return string(conn.ConnectionState().PeerCertificates[0].Raw)
}

// TestWorkedBefore: whatever certificate a program served before the first one of ours, it serves
// one afterwards. Only where it cannot use ours its own files come back, as they were.
func TestWorkedBefore(t *testing.T) {
	const own = 4711
	for name, c := range map[string]struct {
		uid       uint32        // who owns the old key
		elsewhere bool          // its configuration names other files
		after     time.Duration // it needs to read again
		expired   bool          // its old certificate
		owner     string        // configured
		want      string        // in the error; "" for none
		doubts    int
	}{
		"reads the new files":          {},
		"reads them later":             {after: time.Second},
		"gets a key of its own":        {uid: own},
		"cannot read the new key":      {uid: own, owner: "root", want: `owner = "keylime"`},
		"the same, with an old expiry": {uid: own, owner: "root", expired: true, want: `owner = "keylime"`},
		"names other files":            {elsewhere: true, doubts: 1},
		"never reads again":            {after: time.Hour, want: "is served"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			h := newHost(t)
			h.installer.Outage = 3 * time.Second
			item := h.web()
			item.Files.Owner = c.owner
			want := testca.Want{Name: "old.test", Usages: testca.Server()}
			if c.expired {
				want.NotAfter = time.Now().Add(-time.Minute)
			}
			folder := "etc/web/omen"
			if c.elsewhere {
				folder = "etc/elsewhere"
			}
			chain, key := testca.New(t, "by hand").Issue(t, want)
			h.write(folder+"/web.crt", string(chain), 0o644)
			h.write(folder+"/web.key", string(key), 0o400)
			h.must(os.Chown(h.path(folder+"/web.key"), int(c.uid), int(c.uid)))
			program := &website{t: t, crt: h.path(folder + "/web.crt"), key: h.path(folder + "/web.key"), told: h.path("told"), uid: c.uid, after: c.after}
			item = program.start(item)
			before, files := presented(t, item.Service.Probe), h.snapshot("etc")

			d := deliver(t, h.installer, item)
			after := presented(t, item.Service.Probe)
			if c.want == "" {
				if d.Err != nil || len(d.Doubts) != c.doubts {
					t.Errorf("%v, doubts %v", d.Err, d.Doubts)
				}
				if !c.elsewhere && after != string(chainOf(t, item)[0].Raw) {
					t.Errorf("the new certificate is not served")
				}
				return
			}
			if d.Err == nil || !d.RolledBack || !strings.Contains(d.Err.Error()+errhint.Of(d.Err), c.want) {
				t.Errorf("%v, hint %q, rolled back %v", d.Err, errhint.Of(d.Err), d.RolledBack)
			}
			if after != before {
				t.Errorf("the old certificate is not served: %q", after)
			}
			if diff := cmp.Diff(files, h.snapshot("etc")); diff != "" {
				t.Error(diff)
			}
			if mode, uid := h.mode(folder + "/web.key"); mode != 0o400 || uid != int(c.uid) {
				t.Errorf("key: mode %o of %d", mode, uid)
			}
		})
	}
}

// TestSlowServiceHoldsNobodyUp: while one program takes its time, the other one has its certificate.
func TestSlowServiceHoldsNobodyUp(t *testing.T) {
	t.Parallel()
	slow, quick := newHost(t), newHost(t)
	var orders []Order
	var programs []*website
	for _, h := range []*host{slow, quick} {
		item := h.web()
		p := &website{t: t, crt: h.path("etc/web/omen/web.crt"), key: h.path("etc/web/omen/web.key"), told: h.path("told")}
		h.must(h.renew(item))
		item = p.start(item)
		item.Chain, item.Key = h.ca.Issue(t, testca.Want{Name: "web.test", Usages: testca.Server()})
		orders, programs = append(orders, Order{Installer: h.installer, Items: []Item{item}}), append(programs, p)
	}
	// The slow one reads when the quick one has: in turns neither of them would end.
	programs[0].ready = func() bool {
		_, err := os.Stat(programs[1].told)
		return err == nil
	}
	slow.installer.Outage = time.Minute
	all, err := deliverInTurn(t.Context(), orders, func(Stage) {}, 10*time.Millisecond)
	slow.must(err)
	for _, d := range all {
		if d.Err != nil || len(d.Doubts) > 0 {
			t.Errorf("%v, doubts %v", d.Err, d.Doubts)
		}
	}
}

// TestWithoutTLSYet: a program that has no certificate in its configuration yet keeps running, and
// nobody waits for its port.
func TestWithoutTLSYet(t *testing.T) {
	if !nstest.Enter(t) {
		return
	}
	s := newShop(t, "web", x509.ExtKeyUsageServerAuth)
	s.installer.Outage = 0
	s.item.Service = Service{Action: ActRestart, Probe: "127.0.0.1:8443", PIDFile: "/run/sleep.pid", Start: []string{"/bin/sleep", "1000"}}
	for _, running := range []string{"starts", "restarts"} {
		began := time.Now()
		d := deliver(t, s.installer, s.fresh())
		if d.Err != nil || len(d.Doubts) != 1 || !strings.Contains(d.Doubts[0].Reason, "refused") {
			t.Errorf("%s: %v, doubts %v", running, d.Err, d.Doubts)
		}
		if took := time.Since(began); took >= shortestWait {
			t.Errorf("%s: its port was waited for: %s", running, took)
		}
		s.awaitFile("/run/sleep.pid")
	}
	s.item.Service.Start = []string{"/bin/sleep", "never"} // it does not start again
	if d := deliver(t, s.installer, s.fresh()); d.Err == nil {
		t.Error("a program that ran has ended, and nothing is said")
	}
}

// TestOnlyRestartedServicesAreListed: a delivery does not list a service that was left alone.
func TestOnlyRestartedServicesAreListed(t *testing.T) {
	for name, row := range map[string]struct {
		service Service
		listed  int
	}{
		"reloaded":          {Service{Action: ActReload, Reload: []string{"/bin/true"}}, 1},
		"nothing listens":   {Service{Action: ActReload, Reload: []string{"/bin/true"}, Probe: "127.0.0.1:1"}, 0},
		"watches its files": {Service{Action: ActNone, Unit: "omen-test-watcher.service"}, 0},
	} {
		h := newHost(t)
		item := h.web()
		item.Service = row.service
		if d := deliver(t, h.installer, item); d.Err != nil || len(d.Services) != row.listed {
			t.Errorf("%s: %v, %v", name, d.Services, d.Err)
		}
	}
}
