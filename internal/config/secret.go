// SPDX-License-Identifier: Apache-2.0

package config

// Secret is one secret of OpenBao's KV that is kept as files.
type Secret struct {
	Name string `toml:"name"`
}

func (s *Secret) fill() {}

func (c *Config) checkSecrets() *fault { return nil }
