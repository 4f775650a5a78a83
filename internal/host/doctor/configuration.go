// SPDX-License-Identifier: Apache-2.0

package doctor

import (
	"context"
	"os"

	"funlab.casa/omen/internal/host/config"
)

func configurationChecks() []Check {
	return []Check{
		{
			Name: "root", Area: AreaConfiguration, run: checkRoot,
			Asks:   "doctor runs as root: other users cannot read every file that it checks",
			Remedy: "sudo omen-agent doctor",
		},
		{
			Name: "configuration", Area: AreaConfiguration, run: checkConfiguration,
			Asks:   "agent.toml exists, only root can write it, and every value in it is valid",
			Remedy: "correct the named line",
		},
		{
			Name: "configuration-files", Area: AreaConfiguration, run: checkConfigurationFiles,
			Asks:   "the files that agent.toml names hold valid roots, CAs, authorisation values and EK certificates",
			Remedy: "correct the named file",
		},
	}
}

func checkRoot(_ context.Context, _ *exam) []Result {
	if uid := os.Geteuid(); uid != 0 {
		return problem("", "", "running as user %d: many checks need root", uid)
	}
	return ok("", "running as root")
}

// checkConfiguration reports every fault. Only config.Load can say that there is none.
func checkConfiguration(_ context.Context, p *exam) []Result {
	if _, err := config.Load(p.Config); err != nil && len(p.faults) == 0 {
		return p.fault(err)
	}
	return or(collect(p.faults, p.fault), ok(p.Config, "%d certificates", len(p.config.Certificates)))
}

func checkConfigurationFiles(_ context.Context, p *exam) []Result {
	return or(collect(p.fileFaults, p.fault), ok("", "all named files are valid"))
}

func (p *exam) fault(err error) []Result { return p.failed("", err) }
