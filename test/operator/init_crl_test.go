// SPDX-License-Identifier: Apache-2.0

package operator

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"funlab.casa/omen/internal/testutil/fleettest"
	"funlab.casa/omen/internal/testutil/wait"
)

// The site's mount also issues VPN certificates, and the VPN server fetches its CRL.
func TestInitKeepsRevocationsOfSharedMountPrompt(t *testing.T) {
	t.Parallel()
	const mount, config = fleettest.PKIPath, fleettest.PKIPath + "/config/crl"
	f := newFleet(t)
	f.Write(config, map[string]any{"auto_rebuild": false, "auto_rebuild_grace_period": "12h"}) // OpenBao's defaults
	f.Write(mount+"/roles/vpn", map[string]any{"allow_any_name": true, "key_type": "ec", "ttl": "1h"})
	command := "init -y --pki " + mount + " --address " + getenv(t, "BAO_ADDR")
	runOmenLine(t, command).expect(0)
	serial := fmt.Sprint(f.Write(mount+"/issue/vpn", map[string]any{"common_name": "laptop"})["serial_number"])
	f.Write(mount+"/revoke", map[string]any{"serial_number": serial})
	if listed := f.RevokedSerials(mount); !slices.Contains(listed, serial) {
		t.Errorf("the CRL lists %q, but not %s", listed, serial)
	}

	// The site still has to renew its CRL.
	f.Write(config, map[string]any{"expiry": "1s"})
	f.Read(mount + "/crl/rotate")
	expiry := time.Now().Add(time.Second)
	wait.For(t, time.Minute, "the CRL to expire", func() bool { return time.Now().After(expiry) })
	runOmenLine(t, "status").expect(10, "is not being renewed")

	f.Write(config, map[string]any{"expiry": "72h", "auto_rebuild": true}) // as an earlier build has left it
	runOmenLine(t, command).expect(0, "renew the CRL every five minutes")
	if got := f.Read(config); got["auto_rebuild"] != true || got["auto_rebuild_grace_period"] != "71h55m0s" || got["expiry"] != "72h" {
		t.Errorf("the CRL's settings are %v", got)
	}
	runOmenLine(t, command).expectAbsent("Planned changes")
}
