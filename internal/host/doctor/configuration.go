// SPDX-License-Identifier: Apache-2.0

package doctor

import (
	"context"
	"errors"
	"os"
	"slices"

	"funlab.casa/omen/internal/shared/config"
)

func configurationChecks() []Check {
	return []Check{
		{
			Name: "root", Area: AreaConfiguration, run: checkRoot,
			Description: "The command runs as root. Other users cannot read all the files that it checks.",
			Hint:        "sudo omen-agent doctor",
		},
		{
			Name: "configuration", Area: AreaConfiguration, run: checkConfiguration,
			Description: "The file agent.toml exists, is writable only by root, and contains only valid settings.",
			Hint:        "correct the line that the message names",
		},
		{
			Name: "configuration-files", Area: AreaConfiguration, run: checkConfigurationFiles,
			Description: "The files that agent.toml refers to contain valid CA certificates, TPM authorization values and endorsement key (EK) certificates.",
			Hint:        "correct the file that the message names",
		},
	}
}

func checkRoot(_ context.Context, _ *checkEnv) []Result {
	if uid := os.Geteuid(); uid != 0 {
		return problemResult("", "", "running as user %d, but many checks need root", uid)
	}
	return okResult("", "running as root")
}

// checkConfiguration reports every error that config.LoadPartial found in agent.toml. If there are
// none, it also tries config.Load, which is what renewals use.
func checkConfiguration(_ context.Context, env *checkEnv) []Result {
	if _, err := config.LoadTPM(env.ConfigPath); err == nil && env.hasNotJoined() {
		return problemResult(env.ConfigPath, config.JoinHint, "this machine has not joined: the file is missing, or names no OpenBao")
	}
	if _, err := config.Load(env.ConfigPath); err != nil && len(env.configErrs) == 0 {
		return env.errorResult(err)
	}
	errs := slices.Concat(env.configErrs, env.config.CheckDirectories(env.hostPath("/")))
	return resultsOr(collectResults(errs, env.errorResult), okResult(env.ConfigPath, "valid, with %s", countCertificates(len(env.config.Certificates))))
}

func checkConfigurationFiles(_ context.Context, env *checkEnv) []Result {
	results := collectResults(env.fileErrs, env.errorResult)
	// Without the record, the host's report cannot show settings that were edited or left behind.
	// Only root can read the record, and another check reports that the user is not root.
	if _, err := config.ReadApplied(env.ConfigPath); err != nil && !errors.Is(err, os.ErrPermission) {
		results = append(results, env.errorResult(err)...)
	}
	return resultsOr(results, okResult("", "all files that agent.toml refers to are valid"))
}

func (env *checkEnv) errorResult(err error) []Result { return env.errorResultFor("", err) }
