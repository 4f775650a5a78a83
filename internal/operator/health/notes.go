// SPDX-License-Identifier: Apache-2.0

package health

import (
	"funlab.casa/omen/internal/operator/runline"
	"funlab.casa/omen/internal/shared/alarm"
)

// hostNotes has the message for each kind of note in a host's report.
var hostNotes = map[string]string{
	alarm.NoteUnconfined: "The login key does not confine the Keylime agent.",
}

func (c *checker) addHostNote(h *host, kind string) {
	c.add(NotChecked, StepInstall, h.Name, "%s", hostNotes[kind]).withHostCommand(runline.AgentStatus()).isNote = true
}
