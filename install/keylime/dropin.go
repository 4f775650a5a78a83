// SPDX-License-Identifier: Apache-2.0

package keylime

import (
	"bytes"
	"errors"
	"fmt"
	"strconv"
	"strings"

	"funlab.casa/omen/internal/util/errhint"
)

// DropInFile is the name of our file in every conf.d.
const DropInFile = "50-omen.conf"

// Mode is how agent.toml names the place of a component's settings. Each is InDropIn.
type Mode string

// The modes.
const (
	InDropIn Mode = "drop-in" // a file of ours in conf.d
	InMain   Mode = "edit"    // was the main file until 0.2: accepted, and the main file put back
)

var (
	// ErrMixedModes is not returned any more.
	//
	// Deprecated: all modes have the same effect.
	ErrMixedModes = errors.New("one component, two modes")
	// ErrNotEditable is not returned any more.
	//
	// Deprecated: no main file is edited.
	ErrNotEditable = errors.New("cannot be edited")
)

// DropIn is the file of ours in conf.d that points one component at the installed certificates.
type DropIn struct {
	Profile  Profile // of the component's first certificate here
	Mode     Mode
	Settings []Setting
	UID, GID int   // of the user that reads it
	Groups   []int // supplementary groups of that user
}

// Use is a certificate name in the role of a profile.
type Use struct {
	Profile     Profile
	Mode        Mode
	Certificate string
	UID, GID    int
	Groups      []int
}

// CheckModes returns an error for a mode that is none.
func CheckModes(uses []Use) error {
	for _, use := range uses {
		if use.Mode != "" && use.Mode != InDropIn && use.Mode != InMain {
			return errhint.Errorf(`use "drop-in"`, "certificate %s: unknown mode %q", use.Certificate, string(use.Mode))
		}
	}
	return nil
}

// DropIns returns one drop-in for each component that has a certificate here,
// with the settings of the profiles that are here and of no other.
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

// dropInHeader is how every drop-in of ours begins.
const dropInHeader = "# Written by omen-agent at every installation; changes here are lost.\n"

// IsOurs reports that a drop-in is one that we have written.
func IsOurs(content []byte) bool { return bytes.HasPrefix(content, []byte(dropInHeader)) }

// Content is the file's text in the syntax of the component.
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

// tomlValue is the value in TOML: booleans and numbers as they are, everything else as a string.
func (s Setting) tomlValue() string {
	if _, err := strconv.Atoi(s.Value); err == nil || s.Value == "true" || s.Value == "false" {
		return s.Value
	}
	return `"` + s.Value + `"`
}
