// SPDX-License-Identifier: Apache-2.0

package rollout

import (
	"context"
	"testing"

	"funlab.casa/omen/internal/operator/fleet"
	"funlab.casa/omen/internal/operator/planner"
)

func (r *testRun) JoinedDocument(context.Context, *fleet.Host) ([]byte, error) {
	return []byte(r.joinedDocument), r.failures["document"]
}

func TestApplyHostMovesNamespaceOnlyIfNamedAndForced(t *testing.T) {
	const refused = `refusing to move the host, which belongs to the fleet in the namespace "staging"`
	inStaging := func(r *testRun) { r.joinedDocument = `{"namespace": "staging"}` }
	force := func(r *testRun) { r.applier.Options.Force = true }
	isNew := func(r *testRun) { r.diff.New = true }
	hostCases{
		"neither":        {want: refused, unwanted: "PUT"},
		"only named":     {change: nameHost, want: refused, unwanted: "PUT"},
		"only forced":    {change: force, want: refused, unwanted: "PUT"},
		"new host":       {change: isNew, want: refused, unwanted: "PUT"},
		"upgrade":        {change: func(r *testRun) { r.diff.Upgrade = new(planner.Upgrade) }, want: refused, unwanted: "[upgrade]"},
		"unreadable":     {change: func(r *testRun) { r.fail("document") }, want: "document failed", unwanted: "PUT"},
		"same namespace": {change: func(r *testRun) { r.applier.observed.Namespace = "staging" }, want: "[join]"},
		"renewal": {change: func(r *testRun) {
			r.replaceJoin(planner.Renew)
			r.diff.Renewals = []string{"nginx"}
		}, want: refused, unwanted: "PUT"},
	}.run(t, inStaging)
	hostCases{
		"move to a new fleet": {change: isNew, want: "[join --force]"},
		"move back":           {want: "[join --force]"},
	}.run(t, inStaging, nameHost, force)
	hostCases{
		"damaged document of a new host":       {change: isNew, want: "unknown fleet", unwanted: "PUT"},
		"damaged document of an enrolled host": {want: "[join]"},
	}.run(t, func(r *testRun) { r.joinedDocument = "{" })
}
