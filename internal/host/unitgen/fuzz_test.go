// SPDX-License-Identifier: Apache-2.0

package unitgen

import (
	"regexp"
	"strings"
	"testing"

	"funlab.casa/omen/internal/shared/config"
)

// allowedLinePattern matches every line that the drop-ins in FuzzDropIns may contain.
var allowedLinePattern = regexp.MustCompile(`^(#.*|\[(Unit|Service)\]|SourcePath=/etc/omen-agent/agent\.toml|(Wants|After)=[A-Za-z0-9:_.\\-]+\.device|` +
	`Before=[A-Za-z0-9:_.\\-]+(@[A-Za-z0-9:_.\\-]+)?\.service|DeviceAllow=/dev/[A-Za-z0-9_./-]+ rw|BindPaths=-/dev/[A-Za-z0-9_./-]+|` +
	`Environment=OMEN_AGENT_GIVEN=/dev/[A-Za-z0-9_./-]+|RestrictAddressFamilies=AF_UNIX|` +
	`Before=basic\.target|Environment=DBUS_SYSTEM_BUS_ADDRESS=unix:path=/dev/null)?$`)

// FuzzDropIns checks that no unit name or device path in agent.toml can inject an unexpected line
// into a drop-in.
func FuzzDropIns(f *testing.F) {
	f.Add("/dev/tpmrm1", "nginx.service")
	f.Add("unix:/run/tpm/socket", "a.service\nExecStart=/x")
	f.Add("tcp:localhost:1", "a@b.service")
	f.Fuzz(func(t *testing.T, device, unit string) {
		c := &config.Config{TPM: config.TPM{Device: device}, Certificates: []config.Certificate{{Profile: config.General, Service: config.Service{Unit: unit}}}}
		p, _ := makePlan(c, func(string) bool { return true })
		for _, d := range p.dropIns() {
			for line := range strings.SplitSeq(d.text, "\n") {
				if !allowedLinePattern.MatchString(line) {
					t.Errorf("%s: %q", d.name, line)
				}
			}
		}
	})
}
