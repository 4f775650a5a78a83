// SPDX-License-Identifier: Apache-2.0

package keylime

import (
	"testing"

	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/testenv"
)

// The drop-in of a push agent must set registrar_port to the TLS port. A port that the operator
// chose, with either key, must survive repeated installations.
func TestPushAgentUsesRegistrarTLSPort(t *testing.T) {
	testenv.Require(t, testenv.Root())
	for text, want := range map[string]string{
		"": "8891", "registrar_port = 8890\n": "8891", "registrar_port = 9891\n": "9891", "registrar_port = 8890\nregistrar_tls_port = 9892\n": "9892",
	} {
		for _, mode := range []Mode{InDropIn, InMain} {
			root, dir := newConfigDir(t)
			writeConfig(t, root, "agent.conf", "[agent]\n"+text)
			before := snapshotConfig(t, root)
			for range 2 {
				if _, err := prepareAndApply(root, dir, dropInFor(mode, PushAgent)); err != nil {
					t.Fatal(err)
				}
				profile, _ := Find(PushAgent)
				if settings, err := profile.Load(root); err != nil || settings["registrar_port"] != want {
					t.Errorf("%q, %s: %v, %v", text, mode, settings, err)
				}
			}
			profile, _ := Find(PushAgent)
			w, err := PrepareRemoval(dir, profile)
			must.OK(t, err)
			must.OK(t, w.Apply(dir))
			checkConfig(t, root, before, "left")
		}
	}
}
