// SPDX-License-Identifier: Apache-2.0

package unitgen

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"

	"funlab.casa/omen/internal/host/programfiles"
	"funlab.casa/omen/internal/keylime"
	"funlab.casa/omen/internal/shared/config"
	"funlab.casa/omen/internal/system/unitfile"
)

// delayUnit starts the Keylime agent after the verifier has given up on it. Keylime's pull agent does not tell
// the verifier of a reboot. After a quick reboot, the verifier would continue the old IMA log, and fail the host.
//
// The unit counts as started as soon as it sleeps, and a condition skips the Keylime agent's own start job.
// No job is therefore left for the boot to wait for. Only multi-user.target starts the unit, so it delays no
// later restart. It starts before omen-agent.service, which can then rely on the marker.
const delayUnit = dropInHeader + `[Unit]
Description=Delay the Keylime agent until the verifier has given up on the previous boot
Documentation=man:omen-agent(1)
Wants=network-online.target
After=network-online.target
Before=%[1]s ` + unitfile.Agent + `
PartOf=%[1]s

[Service]
Type=exec
RuntimeDirectory=%[2]s
ExecCondition=/bin/systemctl --quiet is-enabled %[1]q
ExecStart=/bin/sh -c 'sleep %[3]d; rmdir ` + unitfile.DelayMarker + `; exec systemctl start --no-block "$$0"' %[1]q
`

const delayDropIn = dropInHeader + `[Unit]
# After a boot, ` + unitfile.Delay + ` starts this unit. See "systemctl status ` + unitfile.Delay + `".
ConditionPathExists=!` + unitfile.DelayMarker + "\n"

// writeDelay writes the units for the delay to dir, if the host has attest_programs. The hook for apt shows that.
func writeDelay(dir string, c *config.Config, root string) error {
	if !pathExists(filepath.Join(root, programfiles.AptHookFile)) {
		return nil
	}
	unit := keylimeAgentUnit(c, root)
	if unit == "" {
		return nil
	}
	text := fmt.Sprintf(delayUnit, unit, filepath.Base(unitfile.DelayMarker), int(unitfile.DelayTime.Seconds()))
	for _, d := range []dropIn{{unitfile.Delay, text}, {unit + ".d/" + unitfile.DelayDropIn, delayDropIn}} {
		if err := d.write(dir); err != nil {
			return err
		}
	}
	wants := filepath.Join(dir, "multi-user.target.wants")
	if err := os.MkdirAll(wants, 0o755); err != nil {
		return err
	}
	return os.Symlink("../"+unitfile.Delay, filepath.Join(wants, unitfile.Delay))
}

// keylimeAgentUnit returns the unit of Keylime's pull agent, or "" if it has none.
func keylimeAgentUnit(c *config.Config, root string) string {
	i := slices.IndexFunc(c.Certificates, func(cert config.Certificate) bool { return cert.Profile == keylime.Agent })
	if i < 0 {
		return ""
	}
	cert := &c.Certificates[i]
	files := findUnitFiles(root)
	for _, unit := range unitsOf(cert) {
		// A configured unit may come from another generator, such as Podman's.
		mayExist := cert.Service.Unit != "" || len(files.read(unit)) > 0
		if mayExist && checkUnitName(unit) == nil { // makePlan already reports an invalid name
			return unit
		}
	}
	return ""
}
