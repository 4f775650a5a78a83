// SPDX-License-Identifier: Apache-2.0

package config

import (
	"path/filepath"
	"slices"
	"strings"
	"time"

	"funlab.casa/omen/install/keylime"
)

// Alarm says who is told of alarms.
type Alarm struct {
	Command []string `toml:"command"`
}

// Untrusted returns an error if another user than root can change the program of the command.
func (a Alarm) Untrusted() error { return onlyErrUntrusted(resolveTrustedExecutable(a.Command[0])) }

// checkAlarm accepts a program that is missing: that must not stop the renewals.
func (c *Config) checkAlarm() *validationError {
	command, errorAt := c.Alarm.Command, errorsIn("alarm", 0)
	if len(command) == 0 {
		return nil
	}
	if !filepath.IsAbs(command[0]) || strings.ContainsRune(strings.Join(command, ""), 0) {
		return errorAt("command", "use the full path of the program, then its arguments; it is not run by a shell", "command = %q", command)
	}
	if err := c.Alarm.Untrusted(); err != nil {
		return errorAt("command", trustHint(command[0], err), "command: %w", err)
	}
	return nil
}

// The default and the bounds of [Keylime.PollInterval].
const (
	defaultPollInterval = time.Minute
	minPollInterval     = time.Second
	maxPollInterval     = 10 * time.Minute
)

func (c *Config) checkPollInterval() *validationError {
	interval := c.Keylime.PollInterval
	if interval == nil || interval.Duration >= minPollInterval && interval.Duration <= maxPollInterval {
		return nil
	}
	return errorsIn("keylime", 0)("poll_interval", `use "1s" to "10m"`, "poll_interval = %q", interval)
}

func (c *Config) checkQuarantine() *validationError {
	isTenant := func(cert Certificate) bool { return cert.Profile == keylime.Tenant }
	if !c.Keylime.Quarantine || slices.ContainsFunc(c.Certificates, isTenant) {
		return nil
	}
	return errorsIn("keylime", 0)("quarantine", "set it on a host that has a certificate with profile "+keylime.Tenant+": only an administrator may ask the verifier",
		"quarantine = true without profile %s", keylime.Tenant)
}
