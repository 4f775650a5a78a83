// SPDX-License-Identifier: Apache-2.0

package agent

import (
	"testing"

	"funlab.casa/omen/internal/shared/config"
)

// The Go field names of the Keylime address settings are part of the fingerprint, so they must not
// change. TestFingerprintMatchesFirstRelease does not cover these settings, because the first
// release did not have them.
func TestKeylimeAddressFingerprintIsStable(t *testing.T) {
	c := new(config.Config)
	c.Keylime.Registrar = "registrar.example.test"
	c.Keylime.Verifier = "verifier.example.test"
	c.Keylime.Address = "192.0.2.1"
	c.Keylime.Mode = "push"
	const want = "979832d559b78683a23b6d4083ea5795d9d5bd67d095d6723b355172e18aac6a"
	if got := fingerprint(c); got != want {
		t.Errorf("fingerprint = %s, want %s: an upgrade would renew certificates and restart services", got, want)
	}
}
