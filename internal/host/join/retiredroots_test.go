// SPDX-License-Identifier: Apache-2.0

package join

import (
	"os"
	"testing"

	"funlab.casa/omen/internal/host/trust"
	"funlab.casa/omen/internal/testutil/must"
)

func TestRetiredCAIsTrustedOnlyIfNamed(t *testing.T) {
	a, b := newRootPEM(t, "root A"), newRootPEM(t, "root B")
	x, y := newRootPEM(t, "listener X"), newRootPEM(t, "listener Y")
	first, rootB, listenerY, bothListeners := newPlan(t, a, x), newPlan(t, b, x), newPlan(t, a, y), newPlan(t, a, x+y)
	for name, tc := range map[string]struct {
		updates    []*plan // applied after the first join
		rotatedTo  string  // content of root.pem after a CA rotation
		unreadable string
		offered    *plan
		named      string
		wantErr    string
	}{
		"new root":               {offered: rootB},
		"retired root":           {updates: []*plan{rootB}, offered: first, wantErr: "has retired"},
		"retired root is named":  {updates: []*plan{rootB}, offered: first, named: a},
		"other CA is named":      {updates: []*plan{rootB}, offered: first, named: x, wantErr: "has retired"},
		"retired root is in use": {updates: []*plan{rootB, first}, offered: listenerY},
		"named root is absent":   {offered: first, named: b, wantErr: "has no root with"},
		"rotated, same document": {rotatedTo: b, offered: first},
		"rotated, new document":  {rotatedTo: b, offered: listenerY, wantErr: "has retired"},
		"unreadable roots":       {unreadable: pkiRootName, offered: rootB, wantErr: unreadableText},
		"unreadable list":        {unreadable: "retired-roots", offered: rootB, wantErr: unreadableText},

		"new listener CA":          {offered: listenerY},
		"withdrawn listener CA":    {updates: []*plan{listenerY}, offered: bothListeners, wantErr: "was withdrawn"},
		"withdrawn CA is named":    {updates: []*plan{listenerY}, offered: bothListeners, named: x},
		"old document drops a CA":  {updates: []*plan{bothListeners}, offered: first, wantErr: "lacks the newer"},
		"old document is named":    {updates: []*plan{bothListeners}, offered: first, named: x},
		"old document drops no CA": {updates: []*plan{newPlan(t, a+b, x)}, offered: first},
		"unreadable history":       {unreadable: "listener-history", offered: listenerY, wantErr: unreadableText},
	} {
		t.Run(name, func(t *testing.T) {
			h := newHostState(t, first)
			for _, p := range tc.updates {
				must.OK(t, h.retireRoots(p))
				h.storeDocument(t, p)
			}
			if tc.rotatedTo != "" {
				writeFile(t, h.joinFile(pkiRootName), tc.rotatedTo)
			}
			if tc.unreadable != "" {
				makeUnreadable(t, h.joinFile(tc.unreadable))
				wantError(t, h.retireRoots(tc.offered), unreadableText)
			}
			j := h.newJoin(tc.offered)
			if tc.named != "" {
				j.TrustRoots = []string{fingerprintOf(t, tc.named)}
			}
			_, err := j.makePlan(t.Context(), h)
			wantError(t, err, tc.wantErr)
		})
	}
}

func TestUnchangedDocumentKeepsRotatedRoots(t *testing.T) {
	old, rotated, listener := newRootPEM(t, "old"), newRootPEM(t, "rotated"), newRootPEM(t, "listener")
	first := newPlan(t, old, listener)
	for name, tc := range map[string]struct {
		onDisk, named, want string
		wantRetired         int
	}{
		"rotated":               {onDisk: rotated, want: rotated},
		"damaged":               {onDisk: "half", want: old},
		"missing":               {want: old},
		"old root is named":     {onDisk: rotated, named: old, want: old, wantRetired: 1},
		"trusted root is named": {onDisk: old + rotated, named: old, want: old + rotated},
		"listener CA is named":  {onDisk: rotated, named: listener, want: rotated},
	} {
		t.Run(name, func(t *testing.T) {
			h := newHostState(t, first)
			must.OK(t, os.Remove(h.joinFile(pkiRootName)))
			if tc.onDisk != "" {
				writeFile(t, h.joinFile(pkiRootName), tc.onDisk)
			}
			j := h.newJoin(first)
			if tc.named != "" {
				j.TrustRoots = []string{fingerprintOf(t, tc.named)}
			}
			p := must.Get(j.makePlan(t.Context(), h))(t)
			must.OK(t, h.retireRoots(p))
			must.OK(t, h.writeDraft(p, nil))
			wantContent(t, h.joinFile(pkiRootName), tc.want)
			if retired := must.Get(trust.RetiredRoots(h.dir.joinDirPath()))(t); len(retired) != tc.wantRetired {
				t.Errorf("retired %q, want %d roots", retired, tc.wantRetired)
			}
		})
	}
}
