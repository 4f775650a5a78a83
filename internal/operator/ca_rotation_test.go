// SPDX-License-Identifier: Apache-2.0

package operator

import (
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
	for _, mount := range bao.PKIMounts {
		if keys := f.List(mount + "/keys"); len(keys) != 1 {
			t.Errorf("%s has the keys %q, want only the new one", mount, keys)
		}
	}
	if !f.CanSign("web.nginx", "web.test") {
		t.Error("the new CA does not sign")
	}
}
