// SPDX-License-Identifier: Apache-2.0

package keylime

import (
	"bytes"
	"fmt"
	"strconv"
	"strings"

	"funlab.casa/omen/internal/util/errhint"
)

// DropInFile is the name of the drop-in that omen-agent writes into each component's conf.d.
const DropInFile = "50-omen.conf"

// Mode is the option in agent.toml that selects where a component's settings are written. All modes
// behave like [InDropIn].
type Mode string

// The accepted modes.
const (
	InDropIn Mode = "drop-in" // write a drop-in into conf.d
	// InMain edited the main configuration file in v0.2 and earlier. It is still accepted, but now
	// writes a drop-in and restores the main file.
	InMain Mode = "edit"
)

// DropIn is the managed file in conf.d that points a Keylime component at the installed
// certificates.
type DropIn struct {
	Profile  Profile // profile of the component's first certificate on this host
	Mode     Mode
	Settings []Setting
	UID, GID int   // IDs of the user that reads the drop-in
	Groups   []int // supplementary groups of the user that reads the drop-in
}

// Use assigns a named certificate to a profile, and identifies the user that runs the component.
type Use struct {
	Profile     Profile
	Mode        Mode
	Certificate string
	UID, GID    int
	Groups      []int
}

// CheckModes returns an error if any of the uses has an unknown mode.
func CheckModes(uses []Use) error {
	for _, use := range uses {
		if use.Mode != "" && use.Mode != InDropIn && use.Mode != InMain {
			return errhint.Errorf(`use "drop-in"`, "certificate %s: unknown mode %q", use.Certificate, string(use.Mode))
		}
	}
	return nil
}

// DropIns returns one drop-in for each component that has a certificate in uses. A drop-in contains
// only the settings of the profiles that appear in uses.
func DropIns(uses []Use) []DropIn {
	var dropIns []DropIn
	for _, profile := range Profiles() {
		for _, use := range uses {
			if use.Profile.Name != profile.Name {
				continue
			}
			if len(dropIns) == 0 || dropIns[len(dropIns)-1].Profile.Component != profile.Component {
				dropIns = append(dropIns, DropIn{Profile: profile, Mode: use.Mode, UID: use.UID, GID: use.GID, Groups: use.Groups})
			}
			last := &dropIns[len(dropIns)-1]
			for _, s := range profile.Settings {
				last.Settings = append(last.Settings, Setting{s.Key, strings.ReplaceAll(s.Value, "%s", use.Certificate)})
			}
		}
	}
	return dropIns
}

// dropInHeader is the first line of every managed drop-in.
const dropInHeader = "# Written by omen-agent at every installation; changes here are lost.\n"

// IsManaged reports whether content is a drop-in that omen-agent wrote.
func IsManaged(content []byte) bool { return bytes.HasPrefix(content, []byte(dropInHeader)) }

// Content renders the drop-in in the component's syntax, which is INI or TOML.
func (d DropIn) Content() []byte {
	var text bytes.Buffer
	fmt.Fprintf(&text, "%s[%s]\n", dropInHeader, d.Profile.Component)
	for _, setting := range d.Settings {
		value := setting.Value
		if d.Profile.TOML {
			value = setting.tomlValue()
		}
		fmt.Fprintf(&text, "%s = %s\n", setting.Key, value)
	}
	return text.Bytes()
}

// tomlValue formats the value for TOML. It quotes everything except booleans and integers.
func (s Setting) tomlValue() string {
	if _, err := strconv.Atoi(s.Value); err == nil || s.Value == "true" || s.Value == "false" {
		return s.Value
	}
	return `"` + s.Value + `"`
}
