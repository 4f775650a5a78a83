// SPDX-License-Identifier: Apache-2.0

package operator

import (
	"testing"
	"time"

	"funlab.casa/omen/internal/operator/snapshot"
	"funlab.casa/omen/internal/testutil/fleettest"
	"funlab.casa/omen/internal/testutil/must"
)

// The test covers PKI roles as omen writes them and as operators write them by hand.
func TestLoadCertificatesFindsExpiry(t *testing.T) {
	f, bao := newTestFleet(t)
	web1 := f.Enrol("web1", "nginx", "web1.example.test", "10.0.0.1")
	f.Enrol("web2", "nginx", "web2.example.test")
	spire := f.Enrol("spire", "server", "verifier.example.test", "registrar.example.test")
	f.WritePKIRole(fleettest.ClientsPKIPath, "spire.client", []string{"tenant.example.test"}, map[string]any{"server_flag": false, "client_flag": true, "no_store": true})
	f.WritePKIRole(fleettest.PKIPath, "spire.address", []string{"10.0.0.9"}, map[string]any{"require_cn": false})
	f.WriteHostPolicy("spire", fleettest.PKIPath+"/sign/spire.server", fleettest.PKIPath+"/sign/spire.address")
	f.WritePKIRole(fleettest.PKIPath, "web10.nginx", []string{"web10.example.test"}, nil)
	web1Serial := web1.Renew(fleettest.PKIPath, "web1.nginx", "web1.example.test", "10.0.0.1")
	addressSerial := spire.Renew(fleettest.PKIPath, "spire.address", "10.0.0.9")
	// A manually configured host may request only one of its role's two names.
	serverSerial := spire.Renew(fleettest.PKIPath, "spire.server", "registrar.example.test")

	hosts := snapshot.Hosts(bao, snapshot.HostQuery{})
	must.OK(t, bao.Err())
	snapshot.LoadCertificates(bao, hosts)
	must.OK(t, bao.Err())
	got := map[string]*snapshot.Certificate{}
	for _, h := range hosts {
		for _, c := range h.Certificates {
			got[h.Name+"."+c.Name] = c
		}
	}
	tomorrow := time.Now().Add(24 * time.Hour)
	for name, tc := range map[string]struct {
		serial               string
		hasExpiry, estimated bool
	}{
		"web1.nginx":    {web1Serial, true, false},
		"web2.nginx":    {"", false, false}, // never logged in
		"spire.server":  {serverSerial, true, false},
		"spire.client":  {"", true, true},             // role has no_store set
		"spire.address": {addressSerial, true, false}, // OpenBao's certificate list omits IP addresses
	} {
		c := got[name]
		if c == nil || tc.serial != "" && c.Serial != tc.serial || c.NotAfter.IsZero() == tc.hasExpiry || c.Estimated != tc.estimated ||
			tc.hasExpiry && c.NotAfter.Sub(tomorrow).Abs() > time.Hour {
			t.Errorf("%s: %+v", name, c)
		}
	}
	if len(got) != 5 {
		t.Errorf("%d certificates", len(got))
	}
	f.Write(fleettest.PKIPath+"/revoke", map[string]any{"serial_number": serverSerial})
	h := &snapshot.Host{Host: bao.Host("spire")}
	must.OK(t, bao.Err())
	snapshot.LoadCertificates(bao, []*snapshot.Host{h})
	must.OK(t, bao.Err())
	for _, c := range h.Certificates {
		if c.Name == "server" && !c.NotAfter.IsZero() {
			t.Errorf("revoked certificate is still listed: %+v", c)
		}
	}
}

// A certificate for a name that two hosts share could belong to either host.
func TestLoadCertificatesWithSharedNames(t *testing.T) {
	f, bao := newTestFleet(t)
	a := f.Enrol("a", "nginx", "www.example.test")
	b := f.Enrol("b", "nginx", "www.example.test")
	a.Renew(fleettest.PKIPath, "a.nginx", "www.example.test")
	b.Login()
	hosts := snapshot.Hosts(bao, snapshot.HostQuery{})
	must.OK(t, bao.Err())
	snapshot.LoadCertificates(bao, hosts)
	must.OK(t, bao.Err())
	for _, h := range hosts {
		if c := h.Certificates[0]; !c.Estimated || c.NotAfter.IsZero() {
			t.Errorf("%s: %+v", h.Name, c)
		}
	}
}
