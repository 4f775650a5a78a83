// SPDX-License-Identifier: Apache-2.0

package config

import (
	"os"
	"reflect"

	"github.com/BurntSushi/toml"

	"funlab.casa/omen/internal/shared/program"
	"funlab.casa/omen/internal/shared/settings"
)

// CheckElsewhere validates the tables that fleet.toml can set, in an agent.toml for another machine.
// It leaves the checks of files, users and units to that machine. Any error is an *Error.
func CheckElsewhere(text string) error {
	c, err := ParseElsewhere(text)
	if err != nil {
		return err
	}
	for i := range c.Certificates {
		if verr := c.Certificates[i].check(i); verr != nil {
			return c.withLocation(verr)
		}
	}
	for _, check := range []func() *validationError{c.checkCertificates, c.checkSecrets, c.checkSeal, c.checkMetrics, c.checkAlarm} {
		if verr := check(); verr != nil {
			return c.withLocation(verr)
		}
	}
	return nil
}

// CheckKeys is like [CheckElsewhere], but checks only the names and types of the keys.
func CheckKeys(text string) error {
	_, err := ParseElsewhere(text)
	return err
}

// ParseElsewhere decodes an agent.toml for another machine, as [CheckKeys] does.
func ParseElsewhere(text string) (*Config, error) {
	c, unknownKeyErrs, err := decodeInto(&Config{path: DefaultPath, text: []byte(text), elsewhere: true})
	if len(unknownKeyErrs) > 0 {
		return nil, unknownKeyErrs[0]
	}
	return c, err
}

// root returns the directory below which profiles look for units, users and paths.
func (c *Config) root() string {
	if c.elsewhere {
		return os.DevNull // nothing exists there, so each profile falls back to its last alternative
	}
	return ""
}

// FindProgram returns the named profile. A file in the profiles directory next to configPath takes
// precedence over a profile from fleet.toml, which takes precedence over a built-in profile.
func FindProgram(configPath, name string) (*Program, error) {
	c, err := Read(configPath)
	if err != nil { // the other profiles do not depend on agent.toml
		return findProgramFile(configPath, name)
	}
	return c.findProgram(name)
}

func (c *Config) findProgram(name string) (*Program, error) {
	p, isInline := c.Profiles[name]
	switch {
	case isInline && !hostRoot(c.root()).exists(ProfileFile(c.path, name)):
		var err error
		p.File = c.path
		p.Text, err = toml.Marshal(c.rawProfiles()[name])
		return &p, err
	case !c.elsewhere:
		return findProgramFile(c.path, name)
	case program.BuiltInProfile(name) != nil:
		return parseProgram("", program.BuiltInProfile(name))
	}
	// Only the host has this profile. Assume that it names a unit, so that every action is valid.
	p.Service.Unit = StringList{name + ".service"}
	return &p, nil
}

// OverriddenProfiles returns the profiles from fleet.toml that a different file on the host replaces.
func (c *Config) OverriddenProfiles() (names []string) {
	for _, cert := range c.Certificates {
		inline, isInline := c.Profiles[cert.programName]
		if p := cert.program; isInline && p != nil {
			inline.File = p.File
			inline.Text = p.Text
			inline.fromProfile = p.fromProfile
			if !reflect.DeepEqual(&inline, p) {
				names = append(names, cert.programName)
			}
		}
	}
	return names
}

func (c *Config) rawProfiles() map[string]any {
	var raw struct{ Profile map[string]any }
	_, _ = toml.Decode(string(c.text), &raw) // c was decoded from this text
	return raw.Profile
}

// ProfileTables returns the [profile.NAME] tables of agent.toml.
func (c *Config) ProfileTables() []byte {
	text, _ := toml.Marshal(map[string]any{settings.Profile: c.rawProfiles()}) // decoded TOML can be encoded
	return text
}
