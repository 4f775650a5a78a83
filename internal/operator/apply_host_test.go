// SPDX-License-Identifier: Apache-2.0

package operator

import (
	"strings"
	"testing"

	"funlab.casa/omen/internal/testutil/fleettest"
	"funlab.casa/omen/internal/testutil/must"
)

func TestApplySkipsKeylimeAgentsAfterServerFails(t *testing.T) {
	f, bao := newTestFleet(t)
	f.StoreJoinDocument()
	r := newTestRollout(t, bao, bao.Address, `
[host.server]
verifier = ["server.test"]
[host.node]
agent = ["node.test"]
[host.web]
nginx = ["web.test"]
`)
	r.Options.NoSSH = false
	r.Runner = &fakeRunner{disconnectHost: "server", machines: map[string]*fleettest.Host{
		"server": f.NewHost("server"), "node": f.NewHost("node"), "web": f.NewHost("web"),
	}}
	if err := r.apply(t.Context()); err == nil || r.results["server"].Err == nil {
		t.Fatalf("the server's host did not fail: %v", err)
	}
	if got := r.results["node"].Error; !strings.Contains(got, "depends on server") || bao.Host("node").State != "" {
		t.Errorf("node: got the error %q and the record %+v, want it skipped", got, bao.Host("node"))
	}
	must.OK(t, r.results["web"].Err)
}
