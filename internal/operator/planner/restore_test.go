// SPDX-License-Identifier: Apache-2.0

package planner

import (
	"testing"

	"funlab.casa/omen/internal/operator/openbao"
	"funlab.casa/omen/internal/shared/joindoc"
	"funlab.casa/omen/internal/shared/report"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/testca"
	"funlab.casa/omen/internal/util/pemutil"
)

func TestRootCheck(t *testing.T) {
	cas := map[string]*testca.CA{"old": testca.New(t, "old"), "current": testca.New(t, "current"), "next": testca.New(t, "next"), "future": testca.New(t, "future")}
	digests := map[string]string{}
	for name, ca := range cas {
		roots, err := pemutil.ParseCertificates(ca.RootPEM)
		must.OK(t, err)
		digests[name] = report.Digest(roots[0].Raw)
	}
	chain, err := pemutil.ParseCertificates(cas["current"].Bundle())
	must.OK(t, err)
	mount := joindoc.Mount{Root: string(cas["current"].RootPEM) + string(cas["next"].RootPEM)}
	check := NewRootCheck(openbao.Fleet{Digest: "now"}, mount, chain, []string{digests["old"], digests["current"], digests["next"]})
	for _, tc := range []struct {
		name, document, root string
		want                 RootState
	}{
		{name: "trusts the issuing root", document: "earlier", root: "current", want: RootsMatch},
		{name: "missed a replacement", document: "earlier", root: "old", want: RootsBehind},
		{name: "followed a replacement that the snapshot predates", document: "now", root: "future", want: RootsAhead},
		{name: "joined again after that replacement", document: "later", root: "future", want: RootsAhead},
		{name: "finished a replacement that the snapshot interrupts", document: "earlier", root: "next", want: RootsAhead},
	} {
		state, missing := check.Compare(&report.Report{Document: tc.document, Roots: []string{digests[tc.root]}})
		if state != tc.want || state != RootsMatch && report.Digest(missing.Raw) != digests["current"] {
			t.Errorf("%s: got state %d, want %d", tc.name, state, tc.want)
		}
	}
}
