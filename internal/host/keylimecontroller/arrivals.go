// SPDX-License-Identifier: Apache-2.0

package keylimecontroller

import (
	"time"

	"funlab.casa/omen/internal/shared/keylimestate"
)

// arrivalWindow limits the follow-up polls for one arrival, so that they end for a host that is off.
const arrivalWindow = 2 * time.Minute

// arrival identifies one wait for a host's first verdict. Only an operator changes the revision, and a
// host proves its TPM once, so a host cannot start new windows by itself.
type arrival struct {
	host     string
	revision int64
	proven   bool
}

// arrivalTracker decides whether the controller expects a new verdict soon.
type arrivalTracker struct {
	deadlines map[arrival]time.Time
	// setupDeadline ends the window after a fleet's first poll. The apply that has set up Keylime's servers
	// stores the settings of the other hosts only after it has joined them.
	setupDeadline time.Time
}

// expectsVerdict records the hosts of a poll, and reports whether a follow-up poll is worthwhile.
func (t *arrivalTracker) expectsVerdict(hosts map[string]*hostState, now time.Time) bool {
	expected := now.Before(t.setupDeadline)
	deadlines := map[arrival]time.Time{}
	for _, h := range hosts {
		if h.Settings == nil {
			continue
		}
		key := arrival{host: h.Name, revision: h.Settings.Revision, proven: h.ProvenTPMID != ""}
		deadline, known := t.deadlines[key]
		if !known {
			deadline = now.Add(arrivalWindow)
		}
		deadlines[key] = deadline
		if h.awaitsFirstVerdict() && now.Before(deadline) {
			expected = true
		}
	}
	t.deadlines = deadlines
	return expected
}

// awaitsFirstVerdict reports whether a host with settings has yet to be added, or has just been added.
func (h *hostState) awaitsFirstVerdict() bool {
	if !h.Active || h.status.Failing {
		return false
	}
	if h.status.State == keylimestate.Pending {
		return true
	}
	return h.needsAdd() && h.status.State != keylimestate.Attested
}
