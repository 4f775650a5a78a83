// SPDX-License-Identifier: Apache-2.0

package agent

import (
	"funlab.casa/omen/internal/shared/alarm"
)

// note records something that may be intended. The status prints the text, and the report has the kind.
func (s *State) note(kind, text string) {
	s.notes = appendUnique(s.notes, kind)
	s.Warnings = appendUnique(s.Warnings, text)
}

func (s *State) assessNotes(f *facts) {
	if f.confinement != nil && f.confinement.Err != nil {
		s.note(alarm.NoteUnconfined, "the login key does not confine the Keylime agent: "+joinHints(f.confinement.Err.Error(), PinsHint))
	}
}
