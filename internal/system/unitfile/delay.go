// SPDX-License-Identifier: Apache-2.0

package unitfile

import "time"

// These constants describe the delay of the Keylime agent after a boot. Package unitgen explains it.
const (
	// Delay is the unit that waits, and then starts the Keylime agent.
	Delay = "omen-keylime-delay.service"
	// DelayMarker exists while the delay lasts.
	DelayMarker = "/run/omen-keylime-delay"
	// DelayDropIn is the name of the drop-in that keeps a unit from starting while DelayMarker exists.
	DelayDropIn = "50-omen-delay.conf"
	// DelayTime counts from the moment when the network is up. A verifier with Keylime's defaults retries for
	// 62 seconds. The rest allows for a connection attempt that began earlier, or a verifier that boots too.
	DelayTime = 90 * time.Second
)
