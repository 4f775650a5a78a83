// SPDX-License-Identifier: Apache-2.0

package eventlog

import "bytes"

// startupLocalitySignature begins the data of the event that says from which locality
// TPM2_Startup came (TCG PC Client Platform Firmware Profile, "StartupLocality
// Event"): PCR 0 begins with that number instead of zero (TPM 2.0 Part 3, 9.3).
const startupLocalitySignature = "StartupLocality\x00"

// evHCRTM is EV_EFI_HCRTM_EVENT, the type of what a root of trust measures before
// TPM2_Startup: from locality 4, so that PCR 0 begins with 4 (TPM 2.0 Part 1, "H-CRTM").
// Not every firmware has a StartupLocality event beside it.
const evHCRTM = 0x80000010

// localityTracker collects the locality. What the log says of it is not measured and need not
// be: a wrong word gives another replay.
type localityTracker struct {
	locality         byte
	hasLocalityEvent bool
	pcr0Extended     bool // PCR 0 was extended
}

func (t *localityTracker) observe(e Event) error {
	if e.PCR != 0 {
		return nil
	}
	if e.Extends() {
		if e.Type == evHCRTM && !t.pcr0Extended && !t.hasLocalityEvent {
			t.locality = 4
		}
		t.pcr0Extended = true
		return nil
	}
	rest, ok := bytes.CutPrefix(e.Data, []byte(startupLocalitySignature))
	if !ok {
		return nil
	}
	if t.hasLocalityEvent || t.pcr0Extended {
		return logRefusal("event %d: StartupLocality is a duplicate or follows an event of PCR 0", e.Index)
	}
	// 0 is the usual start, 3 that of a dynamic root, 4 stands for an H-CRTM.
	if len(rest) != 1 || rest[0] != 0 && rest[0] != 3 && rest[0] != 4 {
		return logRefusal("event %d: StartupLocality is not 0, 3 or 4", e.Index)
	}
	t.hasLocalityEvent, t.locality = true, rest[0]
	return nil
}

// Locality is what PCR 0 begins with: the locality that TPM2_Startup came from.
func (l *Log) Locality() byte { return l.locality }
