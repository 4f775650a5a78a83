// SPDX-License-Identifier: Apache-2.0

package main

import (
	"io"

	"funlab.casa/omen/internal/operator/fleet"
	"funlab.casa/omen/internal/util/errhint"
)

type settingsCommand struct {
	Name string `arg:"" placeholder:"HOST" help:"Name of the host."`
	File string `short:"f" default:"fleet.toml" placeholder:"FILE" help:"Fleet file to read."`
}

// Help returns the long description for "omen settings --help".
func (*settingsCommand) Help() string {
	return `Prints the custom profiles and the agent.toml settings that the fleet file has for one host. It needs no
connection to OpenBao. Copy the output to the host, and pass it to "omen-agent join" with --settings.`
}

// Run prints the settings file of one host.
func (c *settingsCommand) Run(s *session) error {
	file, err := s.readFleet(c.File)
	if err != nil {
		return err
	}
	h := file.Find(c.Name)
	if h == nil {
		return errhint.Errorf(fleet.ShortNameHint(c.Name, "use the name of a [host.NAME] table"), "%w: %s is not in %s", errUsage, c.Name, c.File)
	}
	if s.cli.Output == "json" {
		return showResult(s, map[string]string{"settings": h.Settings.String(), "digest": h.Settings.Digest()}, nil)
	}
	_, err = io.WriteString(s.stdout, h.Settings.String()) // the digest needs the exact text
	return err
}
