// SPDX-License-Identifier: Apache-2.0

package join

import (
	"context"
	"slices"

	"funlab.casa/omen/internal/host/agent"
	"funlab.casa/omen/internal/shared/config"
	"funlab.casa/omen/internal/shared/program"
	"funlab.casa/omen/internal/shared/settings"
)

// checkPrograms rejects a program that has no profile or no systemd unit on this host. It runs
// before the join contacts OpenBao.
func (j *Join) checkPrograms(ctx context.Context, h *hostState) error {
	for _, name := range j.Command.Programs {
		if _, err := config.FindProgram(h.configPath(), name); err != nil && !isKeylime(name) && len(j.Settings.Of(settings.Profile, name)) == 0 {
			return err
		}
	}
	c, err := j.computeChange(ctx, h, nil, nil)
	if err != nil {
		return err
	}
	var unlisted []string // their services may have been uninstalled
	for _, cert := range c.config.Certificates {
		if !hasProfile(j.Command.Programs, cert.ProfileName()) && !slices.Contains(c.renew, cert.Name) {
			unlisted = append(unlisted, cert.Name)
		}
		if cert.Profile == config.General && slices.Contains(c.renew, cert.Name) {
			if err := c.config.CheckDirectory("/", cert.Files.Folder); err != nil {
				return h.mapErrorLine(err, c.configText)
			}
		}
	}
	return h.mapErrorLine(agent.CheckUnits(ctx, c.config, unlisted...), c.configText)
}

func certificatesOf(programs ...string) (certs []program.Certificate) {
	for _, name := range programs {
		p, _ := program.Find(name)
		certs = append(certs, p.Certificates...)
	}
	return certs
}

func isKeylime(name string) bool { return certificatesOf(name)[0].Keylime }

// hasPrograms reports whether agent.toml configures all certificates of the given programs.
func (c *currentConfig) hasPrograms(programs ...string) bool {
	return !slices.ContainsFunc(certificatesOf(programs...), func(cert program.Certificate) bool { return !slices.Contains(c.profiles, cert.Profile) })
}

// unlistedProfile returns the first profile in agent.toml that the join command does not include,
// or "" if there is none.
func (c *currentConfig) unlistedProfile(command Command) string {
	includedProfiles := slices.Clone(trustProfiles)
	for _, cert := range certificatesOf(command.Programs...) {
		includedProfiles = append(includedProfiles, cert.Profile)
	}
	if slices.ContainsFunc(command.Extras, func(e program.Extra) bool { return e.Kind == program.PushAgent }) {
		includedProfiles = append(includedProfiles, program.PushAgent)
	}
	for _, profile := range c.profiles {
		if !slices.Contains(includedProfiles, profile) {
			return profile
		}
	}
	return ""
}
