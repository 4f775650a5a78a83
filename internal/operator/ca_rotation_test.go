// SPDX-License-Identifier: Apache-2.0

package operator

import (
	"slices"
	"testing"

	"funlab.casa/omen/internal/operator/openbao"
	"funlab.casa/omen/internal/operator/setup"
	"funlab.casa/omen/internal/testutil/fleettest"
	"funlab.casa/omen/internal/testutil/must"
)

func TestRotationRetiresOldCAAfterItsLastCertificate(t *testing.T) {
	f := testServer.NewFleet(t)
	f.StoreJoinDocument()
	f.Delete("sys/mounts/pki_int")
	p, _ := setup.Init(openbao.Connect(t.Context()), setup.InitOptions{})
	must.OK(t, p.Execute())
	bao := connect(t)
	before := bao.Fleet()
	siteRoot := bao.CAs(fleettest.ClientsPKIPath)[0]
	serial := f.Enrol("web", "nginx", "web.test").Renew(fleettest.PKIPath, "web.nginx", "web.test")
	rotate := func(want setup.Stage, wantSteps bool, skipHosts ...string) {
		t.Helper()
		r := setup.ReplaceCA(bao, setup.RotationOptions{SkipHosts: skipHosts})
		must.OK(t, r.Execute())
		if r.Stage != want || (r.Done > 0) != wantSteps {
			t.Fatalf("got the stage %s with %q, want %s", r.Stage, r.Commands(), want)
		}
	}

	rotate(setup.StageAnnounce, true)
	rotate(setup.StageSwitch, false)
	rotate(setup.StageSwitch, true, "web")
	rotate(setup.StageDelete, false, "web")
	f.Write("pki_int/revoke", map[string]any{"serial_number": serial})
	rotate(setup.StageDelete, true, "web")

	after := bao.Fleet()
	if len(after.PKI.Roots()) != 1 || after.PKI.Root == before.PKI.Root || after.PKI.Root == after.KeylimeClients.Root {
		t.Errorf("the join document has these roots:\n%s", after.PKI.Root)
	}
	for _, stage := range []setup.Stage{setup.StageAnnounce, setup.StageSwitch, setup.StageDelete} { // a second rotation
		rotate(stage, true, "web")
	}
	// The site has created the mount for Keylime's clients.
	for mount, want := range map[string]int{"pki_root": 1, "pki_int": 1, fleettest.ClientsPKIPath: 3} {
		if keys := f.List(mount + "/keys"); len(keys) != want {
			t.Errorf("%s has the keys %q, want %d", mount, keys, want)
		}
	}
	if bao.CRL(siteRoot) == nil {
		t.Errorf("the site's root has no CRL: %v", bao.Err())
	}
	if chain := bao.Chain(fleettest.ClientsPKIPath, "default"); slices.ContainsFunc(chain, siteRoot.Certificate().Equal) {
		t.Error("the site's root is still in the chain")
	}
	if !f.CanSign("web.nginx", "web.test") {
		t.Error("the new CA does not sign")
	}
}
