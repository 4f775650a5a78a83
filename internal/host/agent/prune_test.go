// SPDX-License-Identifier: Apache-2.0

package agent

import (
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"funlab.casa/omen/install"
	"funlab.casa/omen/internal/shared/config"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/testca"
)

func TestCheckUnused(t *testing.T) {
	const unused, inUse, unknown = "unused", "in use", "unknown"
	unit := config.Service{Unit: "shop.service"}
	hook := config.Service{Reload: []string{"/bin/true"}}
	stopped := []string{"inactive"}
	unitsAre := func(states ...string) useFacts { return useFacts{unitStates: states} }
	for _, tc := range []struct {
		name    string
		service config.Service
		facts   useFacts
		want    string
	}{
		{"no configured service", config.Service{}, useFacts{}, unused},
		{"failed read", config.Service{}, useFacts{err: syscall.EIO}, unknown},
		{"stopped unit", unit, unitsAre("inactive"), unused},
		{"failed unit", unit, unitsAre("failed"), unused},
		{"restarting unit", unit, unitsAre("activating"), unknown},
		{"running unit with a closed port", unit, unitsAre("active"), unknown},
		{"running unit with another certificate", unit, useFacts{unitStates: []string{"active"}, isPortOpen: true}, unknown},
		{"other unit of the service", unit, unitsAre("inactive", "active"), unknown},
		{"other service on the port", unit, useFacts{unitStates: stopped, isPortOpen: true}, unused},
		{"unit in an unknown state", unit, useFacts{}, unknown},
		{"only a probe", config.Service{Probe: "127.0.0.1:443"}, useFacts{}, unknown},
		{"reload command", hook, useFacts{}, unknown},
		{"reload command of a stopped unit", hook, unitsAre("inactive"), unused},
		{"reload command with an open port", hook, useFacts{unitStates: stopped, isPortOpen: true}, unknown},
		{"certificate is served", unit, useFacts{isPresented: true, unitStates: stopped, err: syscall.EIO}, inUse},
	} {
		t.Run(tc.name, func(t *testing.T) {
			err := checkUnused(&config.Certificate{Profile: config.General, Service: tc.service}, tc.facts)
			got := inUse
			switch {
			case err == nil:
				got = unused
			case errors.Is(err, ErrMayBeInUse):
				got = unknown
			}
			if got != tc.want {
				t.Errorf("got %s (%v), want %s", got, err, tc.want)
			}
		})
	}
}

func TestUseIsProbedUnderEveryName(t *testing.T) {
	ca := testca.New(t, "web")
	pair := must.Get(tls.X509KeyPair(ca.Issue(t, testca.LeafOptions{Name: "a.test"})))(t)
	other := must.Get(tls.X509KeyPair(ca.Issue(t, testca.LeafOptions{Name: "a.test"})))(t)
	leaf := &x509.Certificate{Raw: pair.Leaf.Raw, DNSNames: []string{"a.test", "b.test"}}
	for virtualHost, want := range map[string]bool{"a.test": true, "b.test": true, "": true, "c.test": false} {
		server := httptest.NewUnstartedServer(nil)
		server.TLS = &tls.Config{GetConfigForClient: func(hello *tls.ClientHelloInfo) (*tls.Config, error) {
			if hello.ServerName == virtualHost {
				return &tls.Config{Certificates: []tls.Certificate{pair}}, nil
			}
			return &tls.Config{Certificates: []tls.Certificate{other}}, nil
		}}
		server.StartTLS()
		c := &config.Certificate{Profile: config.General, Service: config.Service{Probe: server.Listener.Addr().String()}}
		state := SetState{Err: syscall.EIO, Inspected: []install.Inspected{{Presented: []*x509.Certificate{leaf}}}}
		if f := observeUse(t.Context(), c, state); f.isPresented != want || !errors.Is(f.err, syscall.EIO) {
			t.Errorf("virtual host %q: got %+v", virtualHost, f)
		}
		server.Close()
	}
}

func TestSetIsUninstalledOnlyWithAllItsCertificates(t *testing.T) {
	a, _ := newAgentWithInstalledSets(t)
	a.config.Certificates = append(a.config.Certificates, config.Certificate{Name: "registrar", Profile: "keylime-registrar"})
	must.OK(t, a.UninstallCertificates(t.Context(), []string{"registrar", "web"}))
	if sets := must.Get(a.installer.Sets())(t); len(sets) != 2 || sets[0] != install.KeylimeSet || sets[1].Name != "other" {
		t.Errorf("still installed: %v", sets)
	}
}

func TestLostSymlinkDoesNotMakeCertificateUnused(t *testing.T) {
	a, root := newAgentWithThreeSets(t)
	web := a.certificate("web")
	web.Service.Probe = "127.0.0.1:1" // gives it a service; no check in this test connects
	must.OK(t, a.CheckUnused(t.Context(), "web"))

	web.Service.Probe = ""
	a.mustRenewOffline(t)
	web.Service.Probe = "127.0.0.1:1"
	for _, name := range []string{"keylime", "web", "other"} {
		must.OK(t, os.Remove(filepath.Join(root, install.DefaultStateDir, name, "current")))
	}
	if err := a.CheckUnused(t.Context(), "web"); !errors.Is(err, ErrMayBeInUse) {
		t.Errorf("a prune gets %v", err)
	}
	if _, err := a.Forget(t.Context()); !strings.Contains(fmt.Sprint(err), "may still be installed") {
		t.Errorf("forget returns %v", err)
	}
}
