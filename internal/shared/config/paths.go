// SPDX-License-Identifier: Apache-2.0

package config

import (
	"path/filepath"

	"funlab.casa/omen/internal/shared/joindoc"
)

// Path returns the path of agent.toml.
func (c *Config) Path() string { return c.path }

// IsFromJoin reports whether "omen-agent join" manages the given CA file. Operators change such a
// file with the omen command, not by hand.
func IsFromJoin(file string) bool { return filepath.Base(filepath.Dir(file)) == joindoc.DirName }
