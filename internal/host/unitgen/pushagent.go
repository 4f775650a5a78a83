// SPDX-License-Identifier: Apache-2.0

package unitgen

import (
	"slices"

	"funlab.casa/omen/internal/keylime"
	"funlab.casa/omen/internal/shared/config"
	"funlab.casa/omen/internal/system/unitfile"
)

// awaitRegistrarDropIn makes the push agent fail to start while its registrar is down, so that
// systemd tries again later. Waiting indefinitely for the registrar would delay the boot.
const awaitRegistrarDropIn = `[Service]
# The agent uses TLS only for its first attempt to register, so the registrar must be up.
ExecStartPre=/usr/bin/omen-agent await-registrar
`

// pushAgentDropIns returns the drop-ins for the units of Keylime's push agent, if the host is
// configured for it.
func pushAgentDropIns(c *config.Config, root string) []dropIn {
	var dropIns []dropIn
	for _, cert := range c.Certificates {
		if cert.Profile != keylime.PushAgent {
			continue
		}
		for _, unit := range unitsOf(&cert) {
			if checkUnitName(unit) != nil { // makePlan already reports an invalid name
				continue
			}
			text := dropInHeader + awaitRegistrarDropIn
			if !restartsOnFailure(findUnitFiles(root).read(unit)) {
				text += "Restart=on-failure\n"
			}
			dropIns = append(dropIns, dropIn{unit + ".d/50-omen-registrar.conf", text})
		}
	}
	return dropIns
}

// restartsOnFailure reports whether systemd restarts a unit after its ExecStartPre= has failed.
func restartsOnFailure(settings []unitfile.Setting) bool {
	for _, s := range slices.Backward(settings) {
		if s.Section == "Service" && s.Key == "Restart" {
			return s.Value == "on-failure" || s.Value == "always"
		}
	}
	return false
}
