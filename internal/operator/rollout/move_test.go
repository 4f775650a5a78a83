// SPDX-License-Identifier: Apache-2.0

package rollout

import (
	"encoding/json"
	"slices"
	"testing"

	"funlab.casa/omen/internal/operator/planner"
	"funlab.casa/omen/internal/shared/joindoc"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/testca"
)

const productionFleet = "the fleet at https://production.test"

// joinProduction returns a change after which the host has joined production, and the plan is for staging.
func joinProduction(t *testing.T) (change func(*testRun), production *joindoc.Document) {
	t.Helper()
	production = &joindoc.Document{Addresses: []string{"https://production.test"}, PKI: joindoc.Mount{Root: string(testca.NewRootOnly(t, "root").RootPEM)}}
	text := string(must.Get(json.Marshal(production))(t))
	stagingRoot := string(testca.NewRootOnly(t, "root").RootPEM)
	return func(r *testRun) {
		r.joinedDocument = text
		r.applier.observed.Addresses = []string{"https://staging.test"}
		r.applier.observed.PKI.Root = stagingRoot
	}, production
}

func TestApplyHostMovesToOtherOpenBaoOnlyIfConfirmed(t *testing.T) {
	const asks = "it belongs to " + productionFleet
	inProduction, production := joinProduction(t)
	confirm := func(host, from string) func(*testRun) {
		return func(r *testRun) { r.applier.Moves = map[string]string{host: from} }
	}
	hostCases{
		"not confirmed":           {want: asks, unwanted: "["},
		"nothing is granted":      {want: asks, unwanted: "PUT"},
		"confirmed":               {change: confirm("web", productionFleet), want: "[join]"},
		"another host confirmed":  {change: confirm("db", productionFleet), want: asks, unwanted: "["},
		"another fleet confirmed": {change: confirm("web", "the fleet at https://trial.test"), want: asks, unwanted: "["},
		"named and forced": {change: func(r *testRun) {
			nameHost(r)
			r.applier.Options.Force = true
		}, want: asks, unwanted: "["},
		"upgrade": {change: func(r *testRun) { r.diff.Upgrade = new(planner.Upgrade) }, want: asks, unwanted: "["},
		"renewal": {change: func(r *testRun) { r.replaceJoin(planner.Renew) }, want: asks, unwanted: "PUT"},
		"other namespace": {change: func(r *testRun) {
			confirm("web", productionFleet)(r)
			r.applier.observed.Namespace = "staging"
		}, want: "refusing to move", unwanted: "["},
		"login key of a waiting host": {change: func(r *testRun) {
			r.add(&planner.Step{Phase: planner.Prepare, Action: planner.RecordLoginKey})
			r.applier.failedServer = "server"
			r.host.PushAgent = true
		}, want: "depends on server", unwanted: "[login-key]"},

		"not joined":             {change: func(r *testRun) { r.joinedDocument = "" }, want: "[join]"},
		"renamed":                {change: func(r *testRun) { r.applier.observed.PKI.Root += production.PKI.Root }, want: "[join]"},
		"renamed after rotation": {change: func(r *testRun) { r.applier.observed.KnownRoots = planner.RootDigests(production) }, want: "[join]"},
		"rebuilt at that address": {change: func(r *testRun) {
			r.applier.observed.Addresses = []string{"https://new.test", "https://Production.test:443"}
		}, want: "[join]"},
	}.run(t, inProduction)
}

func TestSecondPlanIncludesHostsThatWaitOnlyForMovedHosts(t *testing.T) {
	inProduction, _ := joinProduction(t)
	r := newTestRun(t)
	inProduction(r)
	r.applier.Fleet = mustParse(t, `[host.server]
registrar = "server.test"
[host.node]
agent = "node.test"
[host.old]
nginx = "old.test"
[host.other]
nginx = "other.test"
[host.broken]
nginx = "broken.test"
`)
	steps := r.diff.Steps
	r.all.Hosts = []*planner.HostDiff{
		{Host: "server", Steps: steps},
		{Host: "node", Steps: steps},
		{Host: "old", Steps: steps, Handovers: []planner.Handover{{To: "node"}}},
		{Host: "other", Steps: steps, Handovers: []planner.Handover{{To: "server"}, {To: "broken"}}},
		{Host: "broken", Steps: steps},
	}
	var results []*Result
	r.applier.OnResult = func(result *Result) { results = append(results, result) }
	if err := r.applier.runPhases(r.Client, r.all); !needsMove(err) {
		t.Fatalf("got the error %v", err)
	}
	if got := WithWaitingHosts([]string{"server"}, results); !slices.Equal(got, []string{"server", "node", "old"}) {
		t.Errorf("got %v", got)
	}
}
