// SPDX-License-Identifier: Apache-2.0

package rollout

import (
	"encoding/json"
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

func TestApplyHostMovesToOtherOpenBaoOnlyIfNamedAndForced(t *testing.T) {
	const refused = "refusing to move the host, which belongs to " + productionFleet
	inProduction, production := joinProduction(t)
	force := func(host string) func(*testRun) {
		return func(r *testRun) { r.applier.Options = planner.Options{Force: true, NamedHosts: []string{host}} }
	}
	hostCases{
		"neither":            {want: refused, unwanted: "["},
		"nothing is granted": {want: refused, unwanted: "PUT"},
		"new host":           {change: func(r *testRun) { r.diff.New = true }, want: refused, unwanted: "PUT"},
		"only named":         {change: nameHost, want: refused, unwanted: "["},
		"only forced":        {change: func(r *testRun) { r.applier.Options.Force = true }, want: refused, unwanted: "["},
		"another host named": {change: force("db"), want: refused, unwanted: "["},
		"named and forced":   {change: force("web"), want: "[join --force]"},
		"upgrade":            {change: func(r *testRun) { r.diff.Upgrade = new(planner.Upgrade) }, want: refused, unwanted: "["},
		"renewal":            {change: func(r *testRun) { r.replaceJoin(planner.Renew) }, want: refused, unwanted: "PUT"},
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
		"missed the rotation": {change: func(r *testRun) {
			r.applier.observed.KnownRoots = planner.RootDigests(production)
			force("web")(r)
		}, want: "[join --force]"},
	}.run(t, inProduction)
}
