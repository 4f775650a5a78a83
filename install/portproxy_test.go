// SPDX-License-Identifier: Apache-2.0

package install

import (
	"crypto/x509"
	"fmt"
	"strings"
	"testing"
	"time"

	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/nstest"
	"funlab.casa/omen/internal/util/errhint"
)

// startPublishedPort starts nginx behind HAProxy. Like Docker's proxy, HAProxy accepts connections while
// nothing listens behind it, and then closes them.
func startPublishedPort(t *testing.T) *sandbox {
	haproxy := requireExecutable(t, "haproxy", "apt-get install haproxy")
	s := startVirtualHosts(t, sameCertificate, "wiki.apps.test")
	s.write("/srv/haproxy.cfg", "listen published\nmode tcp\nretries 0\ntimeout connect 9s\ntimeout client 9s\ntimeout server 9s\nbind 127.0.0.1:9443\nserver app 127.0.0.1:8443\n")
	s.item.Service.Probe = "127.0.0.1:9443"
	s.start(haproxy, "-db", "-f", "/srv/haproxy.cfg")
	return s
}

// stopNginx is a hook that returns once nginx has stopped.
const stopNginx = `test -e /srv/web/nginx.pid || exit 0; kill "$(cat /srv/web/nginx.pid)"; while test -e /srv/web/nginx.pid; do sleep 0.05; done`

func TestErrorsOfPublishedPortNameItsCauses(t *testing.T) {
	if !nstest.Enter(t) {
		return
	}
	s := startPublishedPort(t)
	s.installer.Outage = time.Second
	s.write("/srv/hook", "true")
	if hint := errhint.Of(s.renew(s.newItemFor("wiki.apps.test"))); !strings.Contains(hint, mountHint) {
		t.Errorf("after a reload without effect, got the hint %q", hint)
	}

	s.write("/srv/hook", stopNginx)
	got := fmt.Sprint(s.renew(s.newItemFor("wiki.apps.test")))
	if !strings.Contains(got, "no longer completes a TLS handshake") || strings.Contains(got, "another protocol") {
		t.Errorf("after the service has stopped, got the error %s", got)
	}
}

func TestProbeOfFloatingAddressMayReachAnotherHost(t *testing.T) {
	h := newTestHost(t)
	must.OK(t, h.renew(h.webItem()))
	hs := h.openState()
	partners := parseChain(t, h.webItem())[0]
	for _, tc := range []struct {
		address string
		leaf    *x509.Certificate
		want    bool
	}{{"192.0.2.1:443", partners, true}, {"smtp://127.0.0.1:25", partners, false}, {"192.0.2.1:443", hs.current.leaf("web"), false}} {
		hint := addOtherCause(hs, &managedService{address: tc.address}, tc.leaf, "")
		if strings.Contains(hint, "another host") != tc.want {
			t.Errorf("%s: got the hint %q", tc.address, hint)
		}
	}
}
