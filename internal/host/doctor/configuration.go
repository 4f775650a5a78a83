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
			Description: "doctor runs as root: other users cannot read every file that it checks",
			Hint:        "sudo omen-agent doctor",
		},
		{
			Name: "configuration", Area: AreaConfiguration, run: checkConfiguration,
			Description: "agent.toml exists, only root can write it, and every value in it is valid",
			Hint:        "correct the named line",
		},
		{
			Name: "configuration-files", Area: AreaConfiguration, run: checkConfigurationFiles,
			Description: "the files that agent.toml names hold valid roots, CAs, authorisation values and EK certificates",
			Hint:        "correct the named file",
		},
	}
}

func checkRoot(_ context.Context, _ *checkEnv) []Result {
	if uid := os.Geteuid(); uid != 0 {
		return problemResult("", "", "running as user %d: many checks need root", uid)
	}
	return okResult("", "running as root")
}

// checkConfiguration reports every error that config.LoadPartial found in agent.toml. If there are
// none, it also tries config.Load, which is what renewals use.
func checkConfiguration(_ context.Context, env *checkEnv) []Result {
	if _, err := config.Load(env.ConfigPath); err != nil && len(env.configErrs) == 0 {
		return env.errorResult(err)
	}
	return resultsOr(collectResults(env.configErrs, env.errorResult), okResult(env.ConfigPath, "%d certificates", len(env.config.Certificates)))
}

func checkConfigurationFiles(_ context.Context, env *checkEnv) []Result {
	return resultsOr(collectResults(env.fileErrs, env.errorResult), okResult("", "all named files are valid"))
}

func (env *checkEnv) errorResult(err error) []Result { return env.errorResultFor("", err) }
