// SPDX-License-Identifier: Apache-2.0

package config

import (
	"bytes"
	"maps"
	"os"
	"path/filepath"
	"slices"

	"funlab.casa/omen/internal/system/unitfile"
	"funlab.casa/omen/internal/util/safefs"
)

// LastValidPath is the copy of the last agent.toml that omen-agent has used. Its custom profiles are
// next to it. With the copy, a typo in agent.toml does not keep services down after a reboot.
const LastValidPath = LastValidDir + "/agent.toml"

// LastValidDir holds [LastValidPath] and the profiles.
const LastValidDir = unitfile.StateDir + "/state/last-config"

// SaveCopy writes the configuration and its custom profiles so that [Load] can read them from path.
func (c *Config) SaveCopy(path string) error {
	files := map[string][]byte{path: c.text}
	for _, cert := range c.Certificates {
		if cert.program != nil && cert.program.File != "" && cert.program.File != c.path {
			files[ProfileFile(path, cert.programName)] = cert.program.Text
		}
	}
	// The reverse order writes the profiles before the agent.toml that needs them.
	for _, name := range slices.Backward(slices.Sorted(maps.Keys(files))) {
		if err := writeIfChanged(name, files[name]); err != nil {
			return err
		}
	}
	saved := ProfileFiles(path)
	for _, name := range saved {
		if files[name] != nil {
			continue
		}
		if err := os.Remove(name); err != nil {
			return err
		}
	}
	return nil
}

func writeIfChanged(path string, text []byte) error {
	if current, err := safefs.ReadFile(path, maxFileSize); err == nil && bytes.Equal(current, text) {
		return nil
	}
	if err := os.MkdirAll(filepath.Dir(path), 0o700); err != nil {
		return err
	}
	return safefs.WriteFile(path, text, 0o600)
}

// HasFallback reports whether [LastValidPath] may stand in for an invalid configuration at path. It may
// not if an operator has deleted agent.toml, or has named another file.
func HasFallback(path string) bool {
	return path == DefaultPath && hostRoot("").exists(path) && hostRoot("").exists(LastValidPath)
}

// ReadOrFallBack is like [Read], but reads the last valid copy if the file or one of its profiles is
// malformed.
func ReadOrFallBack(path string) (*Config, error) {
	c, err := Read(path)
	isMalformed := err != nil || slices.ContainsFunc(c.Certificates, func(cert Certificate) bool { return cert.profileErr != nil })
	if !isMalformed {
		_, unknownKeyErrs, _ := decode(path, c.text) // Read has decoded the same text
		isMalformed = len(unknownKeyErrs) > 0
	}
	if isMalformed && HasFallback(path) {
		return Read(LastValidPath)
	}
	return c, err
}
