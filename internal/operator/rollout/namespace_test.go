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
	const refused = `from the namespace "staging" to the root namespace`
	inStaging := func(r *testRun) { r.joinedDocument = `{"namespace": "staging"}` }
	force := func(r *testRun) { r.applier.Options.Force = true }
	isNew := func(r *testRun) { r.diff.New = true }
	hostCases{
		"neither":        {nil, refused, "PUT"},
		"only named":     {nameHost, refused, "PUT"},
		"only forced":    {force, refused, "PUT"},
		"new host":       {isNew, refused, "PUT"},
		"upgrade":        {func(r *testRun) { r.diff.Upgrade = new(planner.Upgrade) }, refused, "[upgrade]"},
		"unreadable":     {func(r *testRun) { r.fail("document") }, "document failed", "PUT"},
		"same namespace": {func(r *testRun) { r.applier.observed.Namespace = "staging" }, "[join]", ""},
		"renewal": {func(r *testRun) {
			r.diff.RunsJoin = false
			r.diff.Renewals = []string{"nginx"}
		}, refused, "PUT"},
	}.run(t, inStaging)
	hostCases{
		"move to a new fleet": {isNew, "[join --force]", ""},
		"move back":           {nil, "[join --force]", ""},
	}.run(t, inStaging, nameHost, force)
	hostCases{
		"damaged document of a new host":       {isNew, "unknown namespace", "PUT"},
		"damaged document of an enrolled host": {nil, "[join]", ""},
	}.run(t, func(r *testRun) { r.joinedDocument = "{" })
}
