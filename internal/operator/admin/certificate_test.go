// SPDX-License-Identifier: Apache-2.0

package admin

import (
	"testing"
	"time"

	"funlab.casa/omen/internal/testutil/fleettest"
	"funlab.casa/omen/internal/testutil/must"
)

// What ends when, for hosts as omen and as people write them.
func TestCertify(t *testing.T) {
	made, f := open(t)
	web1 := made.Enrol("web1", "nginx", "web1.example.test", "10.0.0.1")
	made.Enrol("web2", "nginx", "web2.example.test")
	spire := made.Enrol("spire", "server", "verifier.example.test", "registrar.example.test")
	made.PKIRole(fleettest.Clients, "spire.client", []string{"tenant.example.test"}, map[string]any{"server_flag": false, "client_flag": true, "no_store": true})
	made.PKIRole(fleettest.PKI, "spire.address", []string{"10.0.0.9"}, map[string]any{"require_cn": false})
	made.Policy("spire", fleettest.PKI+"/sign/spire.server", fleettest.PKI+"/sign/spire.address")
	made.PKIRole(fleettest.PKI, "web10.nginx", []string{"web10.example.test"}, nil)
	last := web1.Renew(fleettest.PKI, "web1.nginx", "web1.example.test", "10.0.0.1")
	address := spire.Renew(fleettest.PKI, "spire.address", "10.0.0.9")
	one := spire.Renew(fleettest.PKI, "spire.server", "registrar.example.test") // one name of two, as people set it up

	hosts, err := Hosts(f, Query{}), f.Err()
	must.OK(t, err)
	Certify(f, hosts)
	must.OK(t, f.Err())
	got := map[string]*Certificate{}
	for _, h := range hosts {
		for _, c := range h.Certificates {
			got[h.Name+"."+c.Name] = c
		}
	}
	day := time.Now().Add(24 * time.Hour)
	for name, row := range map[string]struct {
		serial     string
		ends, late bool
	}{
		"web1.nginx":    {last, true, false},
		"web2.nginx":    {"", false, false}, // never logged in
		"spire.server":  {one, true, false},
		"spire.client":  {"", true, true},       // not stored
		"spire.address": {address, true, false}, // the list of certificates leaves addresses out
	} {
		c := got[name]
		if c == nil || row.serial != "" && c.Serial != row.serial || c.Ends.IsZero() == row.ends || c.AtLatest != row.late ||
			row.ends && c.Ends.Sub(day).Abs() > time.Hour {
			t.Errorf("%s: %+v", name, c)
		}
	}
	if len(got) != 5 {
		t.Errorf("%d certificates", len(got))
	}
	made.Write(fleettest.PKI+"/revoke", map[string]any{"serial_number": one})
	h, err := &Host{Host: f.Host("spire")}, f.Err()
	must.OK(t, err)
	Certify(f, []*Host{h})
	must.OK(t, f.Err())
	for _, c := range h.Certificates {
		if c.Name == "server" && !c.Ends.IsZero() {
			t.Errorf("revoked, and still there: %+v", c)
		}
	}
}

// A certificate over names that two hosts may have is either one's.
func TestSharedNames(t *testing.T) {
	made, f := open(t)
	a, b := made.Enrol("a", "nginx", "www.example.test"), made.Enrol("b", "nginx", "www.example.test")
	a.Renew(fleettest.PKI, "a.nginx", "www.example.test")
	b.LogIn()
	hosts, err := Hosts(f, Query{}), f.Err()
	must.OK(t, err)
	Certify(f, hosts)
	must.OK(t, f.Err())
	for _, h := range hosts {
		if c := h.Certificates[0]; !c.AtLatest || c.Ends.IsZero() {
			t.Errorf("%s: %+v", h.Name, c)
		}
	}
}
