// SPDX-License-Identifier: Apache-2.0

package config

// Alarm says who is told of alarms.
type Alarm struct {
	Command []string `toml:"command"`
}

func (c *Config) checkAlarm() *fault { return nil }

func (c *Config) checkQuarantine() *fault { return nil }
