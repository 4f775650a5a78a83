// SPDX-License-Identifier: Apache-2.0

package main

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"unicode"

	"funlab.casa/omen/internal/host/agent"
	"funlab.casa/omen/internal/keylime"
	"funlab.casa/omen/internal/shared/config"
	"funlab.casa/omen/internal/shared/program"
	"funlab.casa/omen/internal/util/errhint"
	"funlab.casa/omen/internal/util/termcolor"
	"funlab.casa/omen/internal/util/termsafe"
)

type profilesCommand struct {
	Word []string `arg:"" optional:"" name:"profile" help:"Profiles to print. Default: list all profiles."`
}

// programInfo describes one program profile in the output of "omen-agent profiles".
type programInfo struct {
	Word   string `json:"word"`
	Unit   string `json:"unit,omitempty"`
	Action string `json:"action,omitempty"` // how the service loads a new certificate
	Folder string `json:"folder,omitempty"`
	Probe  string `json:"probe,omitempty"`
	Add    string `json:"add,omitempty"`  // lines to add to the program's own configuration
	File   string `json:"file,omitempty"` // path of the profile file; empty if built in
}

// Run lists the known profiles, or prints the files of the named profiles.
//
// If profiles are named and the output is JSON, Run also fails unless their systemd units exist.
// The "omen" command uses this to check whether the host can join with those profiles.
func (c *profilesCommand) Run(inv *invocation) error {
	if len(c.Word) > 0 && inv.cli.Output == "text" {
		return printProfileFiles(inv, c.Word)
	}
	names := c.Word
	if len(names) == 0 {
		names = config.ProgramNames(inv.cli.Config)
	}
	programs := []programInfo{}
	var errs error
	for _, name := range names {
		p, err := describeProgram(inv, name)
		if err == nil && len(c.Word) > 0 && keylimeProfile(name) == nil {
			err = checkUnit(inv, name)
		}
		switch {
		case err == nil:
			programs = append(programs, p)
		case len(c.Word) > 0:
			return err
		default:
			errs = errors.Join(errs, err)
		}
	}
	printErr := printResult(inv, programs, printPrograms)
	return errors.Join(printErr, errs)
}

func describeProgram(inv *invocation, name string) (programInfo, error) {
	if profile := keylimeProfile(name); profile != nil {
		info := programInfo{Word: name, Folder: keylime.CertsDir}
		if len(profile.Units) > 0 {
			info.Unit = profile.Units[0]
		}
		return info, nil
	}
	if _, err := config.FindProgram(inv.cli.Config, name); err != nil {
		return programInfo{}, err
	}
	d, err := draftConfig(inv, name)
	if err != nil {
		return programInfo{}, err
	}
	c := &d.Certificates[0]
	return programInfo{
		Word: name, Unit: c.Service.Unit, Action: c.Service.Action, Folder: c.Files.Folder, Probe: c.Service.Probe, Add: c.LinesToAdd(), File: c.ProgramFile(),
	}, nil
}

// draftConfig returns a configuration with a single certificate that uses the named profile.
func draftConfig(inv *invocation, name string) (*config.Config, error) {
	text := fmt.Appendf(nil, "[[certificate]]\nname = %[1]q\nprofile = %[1]q\n", name)
	if c, err := config.Read(inv.cli.Config); err == nil {
		text = append(text, c.ProfileTables()...)
	}
	return config.ParseDraft(inv.cli.Config, text)
}

// checkUnit returns an error if systemd does not know the unit of the named profile. It takes the
// unit name from agent.toml if a [[certificate]] table uses the profile, and from the profile file
// otherwise.
func checkUnit(inv *invocation, name string) error {
	c, err := config.Read(inv.cli.Config)
	usesDraft := err != nil || !slices.ContainsFunc(c.Certificates, func(c config.Certificate) bool { return c.ProfileName() == name })
	if usesDraft {
		if c, err = draftConfig(inv, name); err != nil {
			return err
		}
	}
	for i := range c.Certificates {
		if other := &c.Certificates[i]; other.ProfileName() != name {
			other.Service.Unit = ""
		}
	}
	configErr, missing := errors.AsType[*config.Error](agent.CheckUnits(inv.ctx, c))
	if !missing {
		return nil
	}
	if usesDraft && configErr.File == inv.cli.Config {
		configErr.Line = 0 // the line number refers to the generated config, not to agent.toml
	}
	return configErr
}

// keylimeProfile returns the Keylime profile for a program name, or nil if the program is not part
// of Keylime.
func keylimeProfile(name string) *keylime.Profile {
	p, _ := program.Find(name)
	if len(p.Certificates) == 0 || !p.Certificates[0].Keylime {
		return nil
	}
	profile, _ := keylime.Find(p.Certificates[0].Profile)
	return &profile
}

func printPrograms(w io.Writer, programs []programInfo) {
	if termcolor.IsTerminal(w) {
		printProgramSummaries(w, programs)
		return
	}
	termsafe.Fprintf(w, "PROFILE\tUNIT\tDIRECTORY\tSOURCE\n")
	for _, p := range programs {
		termsafe.Fprintf(w, "%s\t%s\t%s\t%s\n", p.Word, cmp.Or(p.Unit, "-"), cmp.Or(p.Folder, "-"), cmp.Or(p.File, "built-in"))
	}
}

// printProgramSummaries prints a narrow table for a terminal, and below it the files of custom profiles.
func printProgramSummaries(w io.Writer, programs []programInfo) {
	termsafe.Fprintf(w, "PROFILE\tUNIT\tDIRECTORY\n")
	for _, p := range programs {
		termsafe.Fprintf(w, "%s\t%s\t%s\n", p.Word, cmp.Or(p.Unit, "-"), cmp.Or(p.Folder, "-"))
	}
	for _, p := range programs {
		if p.File != "" {
			termsafe.Fprintf(w, "note: %s is defined in %s\n", p.Word, p.File)
		}
	}
}

// printProfileFiles prints the files of the named profiles. It prints the built-in profile even if
// a local file overrides it. An operator may redirect the output to that local file, and the shell
// would truncate the file before it is read.
func printProfileFiles(inv *invocation, names []string) error {
	for _, name := range names {
		if keylimeProfile(name) != nil {
			return usageError(errhint.Errorf("see agent.toml(5) for the settings of Keylime's profiles", "%s is a Keylime profile, which has no profile file", name))
		}
		text := program.BuiltInProfile(name)
		if text == nil {
			p, err := config.FindProgram(inv.cli.Config, name)
			if err != nil {
				return err
			}
			text = p.Text
		}
		if _, err := io.WriteString(inv.stdout, escapeControlChars(text)); err != nil {
			return err
		}
	}
	return nil
}

// escapeControlChars replaces characters that could control a terminal with TOML escape sequences.
func escapeControlChars(text []byte) string {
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
