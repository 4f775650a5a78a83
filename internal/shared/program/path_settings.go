// SPDX-License-Identifier: Apache-2.0

package program

import (
	_ "embed" // for pathSettings

	"github.com/BurntSushi/toml"
)

//go:embed path_settings.toml
var pathSettings string

// PathSettings returns the entry of a built-in profile in path_settings.toml, or "" if it has no entry.
func PathSettings(profile string) string {
	var entries map[string]string
	_, _ = toml.Decode(pathSettings, &entries) // the tests of package config check every entry
	return entries[profile]
}
