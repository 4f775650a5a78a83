// SPDX-License-Identifier: Apache-2.0

package operator

import (
	"fmt"
	"strings"
	"testing"

	"funlab.casa/omen/internal/testutil/fleettest"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/util/errhint"
)

// After a plan is executed, reading OpenBao back must yield no diff, and the host must be able to
// get certificates for exactly its names.
func TestApplyConverges(t *testing.T) {
	f, bao := newTestFleet(t)
	host := f.NewHost("spire")
	r := newTestRollout(t, bao, bao.Address, fmt.Sprintf("[host.spire]\naddress=\"10.0.0.2\"\nboot=\"enforce\"\ntpm=%q\nverifier=[\"verifier.test\"]\nnginx=[\"spire.test\"]\n", host.ID))
	if err := r.apply(t.Context()); errhint.Of(err) != `run "omen init"` {
		t.Errorf("without a join document: %v", err)
	}
	f.StoreJoinDocument()
	f.Write(fleettest.AuthPath+"/role/"+fleettest.AuthRole, map[string]any{"secure_boot": "monitor"})
	must.OK(t, r.apply(t.Context()))
	if d := r.diff(t); !d.Empty() || !strings.Contains(fmt.Sprint(d.Warnings), "after its first login") {
		t.Errorf("left to do: %v, %v", d.Changes(), d.Warnings)
	}
	host.Renew(fleettest.PKIPath, "spire.verifier", "verifier.test", "localhost", "10.0.0.2", "127.0.0.1", "::1")
	host.Renew(fleettest.PKIPath, "spire.nginx", "spire.test")
	host.Renew(fleettest.ClientsPKIPath, "spire.verifier-client", "verifier.test")
	if f.CanSign("spire.nginx", "10.0.0.2") || f.CanSign("spire.verifier", "spire.test") {
		t.Error("a PKI role signs what it does not list")
	}
	if d := r.diff(t); len(d.Hosts) != 1 || !strings.Contains(d.Hosts[0].String(), "refuse logins if the boot state changes") {
		t.Fatalf("after its first login: %v, %v", d.Hosts, d.Warnings)
	}
	must.OK(t, r.apply(t.Context()))
	host.Login()
}
