// SPDX-License-Identifier: Apache-2.0

package health

import (
	"funlab.casa/omen/internal/operator/runline"
	"funlab.casa/omen/internal/shared/alarm"
)

// hostNotes has the message for each kind of note in a host's report.
var hostNotes = map[string]string{
	alarm.NoteUnconfined: "Omen does not confine the Keylime agent.",
	alarm.NoteLeafOnly:   "A service sends no intermediate CA, so clients that trust only the root reject it.",
	alarm.NoteDroppedKey: "The latest value of a secret has lost a key, which its service may need at the next start. This note ends with the secret's next change, or the next boot.",
	alarm.NoteOtherJob:   "Another job, such as an old renewal timer, may overwrite the certificates.",
}

func (c *checker) addHostNote(h *host, message string) *Finding {
	f := c.add(NotChecked, StepInstall, h.Name, "%s", message).withHostCommand(runline.AgentStatus())
	f.isNote = true
	return f
}
