// SPDX-License-Identifier: Apache-2.0

//go:build long

package breakage

import "testing"

// After omen-setup, BAO_CACERT names the listener's own file, whatever certificate the site puts there.
func TestListenersOwnFileAsCACert(t *testing.T) {
	const withOwnFile = "export BAO_CACERT=/etc/openbao/tls.crt; "
	e := newTestEnv(t)
	e.newListenerCA("site", 3650)
	e.switchListener("site", baoName, 90)
	e.expect(withOwnFile+"omen init", 1, "instead of its root CA", "--listener-ca FILE")
	e.expect(withOwnFile+"omen init --listener-ca site.pem && omen apply", 0, `hosts will trust the listener CA "site"`)

	e.switchListener("site", baoName, 90)
	e.wantRenewal()
	e.expect(withOwnFile+"omen init --output json", 0, `"steps_done": 0`)
}
