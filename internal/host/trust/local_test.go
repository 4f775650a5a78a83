// SPDX-License-Identifier: Apache-2.0

package trust

import (
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"funlab.casa/omen/internal/shared/config"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/util/x509util"
)

func TestLocalRootsOmitRootsFromOpenBao(t *testing.T) {
	p := newTestPKI(t)
	fleetRoot, _ := newCA(t, "fleet", nil, nil)
	var tracker *Tracker
	var c *config.Config
	var own string
	joined := func(name string) string { return filepath.Join(tracker.joinDir(), name) }
	announce := func() { must.OK(t, tracker.Follow(Chains{"pki": p.announced()})) }
	for name, tc := range map[string]struct {
		change  func()
		want    chain
		wantErr bool
	}{
		"server_ca": {change: func() {}, want: chain{p.oldRoot}},
		"client_ca": {change: func() { c.Keylime = config.Keylime{ClientCA: own} }, want: chain{p.oldRoot}},
		"anchor": {want: chain{p.oldRoot}, change: func() {
			c.Keylime.ServerCA = ""
			c.Certificates = []config.Certificate{{Path: "partner", Anchor: own}}
		}},
		"anchor of the fleet's mount": {change: func() { c.PKI.Anchor = own }},
		"also in the join directory": {change: func() {
			c.Keylime.ClientCA = joined("clients.pem")
			pin(t, c.Keylime.ClientCA, p.oldRoot)
		}},
		"retired": {change: func() { must.OK(t, RetireRoots(tracker.joinDir(), chain{p.oldRoot})) }},
		"successor whose rotation is forgotten": {want: chain{p.oldRoot}, change: func() {
			announce()
			must.OK(t, tracker.saveRotations(nil))
		}},
		"successor that an earlier release has added": {want: chain{p.oldRoot}, change: func() {
			announce()
			must.OK(t, os.Remove(joined(successorRootsFile)))
		}},
		"successor that cannot be recorded": {want: chain{p.oldRoot}, change: func() {
			makeUnreadable(t, joined(successorRootsFile))
			announce()
			must.OK(t, os.Remove(joined(successorRootsFile)))
			must.OK(t, tracker.saveRotations(nil))
		}},
		"list is full":               {wantErr: true, change: func() { writeFile(t, joined(successorRootsFile), strings.Repeat("9f\n", maxRetiredRoots)) }},
		"list is unreadable":         {wantErr: true, change: func() { makeUnreadable(t, joined(successorRootsFile)) }},
		"rotations are unreadable":   {wantErr: true, change: func() { makeUnreadable(t, filepath.Join(tracker.StateDir, RotationsFile)) }},
		"fleet's file is unreadable": {wantErr: true, change: func() { makeUnreadable(t, c.PKI.Anchor) }},
	} {
		tracker = p.newTracker(t)
		c = tracker.Config
		own = filepath.Join(tracker.StateDir, "own.pem")
		c.OpenBao.CAFile = filepath.Join(filepath.Dir(c.PKI.Anchor), "openbao-ca.pem")
		c.Keylime.ServerCA = own
		pin(t, c.PKI.Anchor, fleetRoot)
		pin(t, own, fleetRoot, p.oldRoot)
		tc.change()
		got, err := tracker.LocalRoots()
		if (err != nil) != tc.wantErr || !slices.Equal(got, x509util.Fingerprints(tc.want)) {
			t.Errorf("%s: got %q and %v, want %q", name, got, err, commonNames(tc.want))
		}
	}
}
