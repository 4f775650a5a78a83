// SPDX-License-Identifier: Apache-2.0

package join

import (
	"testing"

	"funlab.casa/omen/internal/host/trust"
	"funlab.casa/omen/internal/shared/joindoc"
	"funlab.casa/omen/internal/testutil/must"
)

func TestDamagedDocumentIsReplacedWithoutNewTrust(t *testing.T) {
	const refused = "document.json is damaged"
	retired, current, listener := newRootPEM(t, "retired"), newRootPEM(t, "current"), newRootPEM(t, "listener")
	joined := newPlan(t, current, listener)
	withClients := func(root string) *plan {
		p := newPlan(t, current, listener)
		p.document.KeylimeClients = &joindoc.Mount{Path: "pki_clients", Root: root}
		p.rawDocument = must.Get(p.document.Encode())(t)
		return p
	}
	for name, tc := range map[string]struct {
		offered            *plan
		alsoEmpty, wantErr string
	}{
		"same document":           {offered: joined},
		"restored snapshot":       {offered: newPlan(t, retired, listener)},
		"roots are lost too":      {offered: newPlan(t, retired, listener), alsoEmpty: pkiRootName, wantErr: refused},
		"other listener CA":       {offered: newPlan(t, current, retired), wantErr: refused},
		"new root of clients":     {offered: withClients(newRootPEM(t, "clients"))},
		"retired root of clients": {offered: withClients(retired), wantErr: refused},
	} {
		t.Run(name, func(t *testing.T) {
			h := newHostState(t, joined)
			must.OK(t, trust.RetireRoots(h.dir.joinDirPath(), newPlan(t, retired, listener).document.PKI.Roots()))
			h.document = nil
			if tc.alsoEmpty != "" {
				writeFile(t, h.joinFile(tc.alsoEmpty), "")
			}
			p, err := h.newJoin(tc.offered).makePlan(t.Context(), h)
			wantError(t, err, tc.wantErr)
			if err == nil && must.Get(h.caFilesFor(p))(t)[pkiRootName] != current {
				t.Error("the host's roots change")
			}
		})
	}
}
