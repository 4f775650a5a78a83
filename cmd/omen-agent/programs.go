// SPDX-License-Identifier: Apache-2.0

package main

import (
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"unicode"

	"funlab.casa/omen/install/keylime"
	"funlab.casa/omen/internal/host/agent"
	"funlab.casa/omen/internal/host/config"
	"funlab.casa/omen/internal/shared/program"
	"funlab.casa/omen/internal/util/errhint"
	"funlab.casa/omen/internal/util/termsafe"
)

type programsCommand struct {
	Word []string `arg:"" optional:"" name:"word" help:"Programs to describe. Default: list all."`
}

// knownProgram is what programs read of one.
type knownProgram struct {
	Word   string `json:"word"`
	Unit   string `json:"unit,omitempty"`
	Action string `json:"action,omitempty"` // by which it gets to a new certificate
	Folder string `json:"folder,omitempty"`
	Probe  string `json:"probe,omitempty"`
	Add    string `json:"add,omitempty"`  // to the program's own configuration
	File   string `json:"file,omitempty"` // of this host; none: it is built in
}

// Run lists programs, or prints data files. Words in JSON are how omen asks whether this host can
// join for them, so their units must exist.
func (c *programsCommand) Run(j *job) error {
	if len(c.Word) > 0 && j.cli.Output == "text" {
		return printData(j, c.Word)
	}
	words := c.Word
	if len(words) == 0 {
		words = config.ProgramWords(j.cli.Config)
	}
	known, faults := []knownProgram{}, error(nil)
	for _, word := range words {
		p, err := describe(j, word)
		if err == nil && len(c.Word) > 0 && ofKeylime(word) == nil {
			err = checkUnit(j, word)
		}
		switch {
		case err == nil:
			known = append(known, p)
		case len(c.Word) > 0:
			return err
		default:
			faults = errors.Join(faults, err)
		}
	}
	return errors.Join(show(j, known, programsText), faults)
}

func describe(j *job, word string) (knownProgram, error) {
	if profile := ofKeylime(word); profile != nil {
		return knownProgram{Word: word, Unit: strings.Join(profile.Units[:min(1, len(profile.Units))], ""), Folder: keylime.CertsDir}, nil
	}
	if _, err := config.FindProgram(j.cli.Config, word); err != nil {
		return knownProgram{}, err
	}
	d, err := draftOf(j, word)
	if err != nil {
		return knownProgram{}, err
	}
	c := &d.Certificates[0]
	return knownProgram{
		Word: word, Unit: c.Service.Unit, Action: c.Service.Action, Folder: c.Files.Folder, Probe: c.Service.Probe, Add: c.LinesToAdd(), File: c.ProgramFile(),
	}, nil
}

// draftOf returns a configuration that has nothing but a word.
func draftOf(j *job, word string) (*config.Config, error) {
	return config.Draft(j.cli.Config, fmt.Appendf(nil, "[[certificate]]\nname = %[1]q\nprofile = %[1]q\n", word))
}

// checkUnit returns an error if systemd says that the unit of a program does not exist. A table in
// agent.toml counts before the data file.
func checkUnit(j *job, word string) error {
	c, err := config.Read(j.cli.Config)
	drafted := err != nil || !slices.ContainsFunc(c.Certificates, func(c config.Certificate) bool { return c.ProfileName() == word })
	if drafted {
		if c, err = draftOf(j, word); err != nil {
			return err
		}
	}
	for i := range c.Certificates {
		if other := &c.Certificates[i]; other.ProfileName() != word {
			other.Service.Unit = ""
		}
	}
	fault, missing := errors.AsType[*config.Error](agent.CheckUnits(j.ctx, c))
	if !missing {
		return nil
	}
	if drafted && fault.File == j.cli.Config {
		fault.Line = 0 // agent.toml does not have that line
	}
	return fault
}

// ofKeylime returns the profile of a program of Keylime's, nil for any other.
func ofKeylime(word string) *keylime.Profile {
	p, _ := program.Find(word)
	if len(p.Certificates) == 0 || !p.Certificates[0].Keylime {
		return nil
	}
	profile, _ := keylime.Find(p.Certificates[0].Profile)
	return &profile
}

func programsText(w io.Writer, known []knownProgram) {
	for _, p := range known {
		termsafe.Fprintf(w, "%s\t%s\t%s\t%s\n", p.Word, p.Unit, p.Folder, p.File)
	}
}

// printData prints what is built in, also where a file of the host replaces it: the shell has
// emptied that one when its output goes there.
func printData(j *job, words []string) error {
	for _, word := range words {
		if ofKeylime(word) != nil {
			return usageError(errhint.Errorf("agent.toml(5) describes its profiles", "%s is a program of Keylime's, which have no data files", word))
		}
		text := program.Data(word)
		if text == nil {
			p, err := config.FindProgram(j.cli.Config, word)
			if err != nil {
				return err
			}
			text = p.Text
		}
		if _, err := io.WriteString(j.stdout, escaped(text)); err != nil {
			return err
		}
	}
	return nil
}

// escaped writes what could control a terminal as TOML's escapes.
func escaped(text []byte) string {
	var out strings.Builder
	for _, r := range string(text) {
		if r == '\n' || r == '\t' || unicode.IsPrint(r) {
			out.WriteRune(r)
		} else {
			termsafe.Fprintf(&out, `\U%08x`, int(r))
		}
	}
	return out.String()
}
