// SPDX-License-Identifier: Apache-2.0

package config

import (
	"path/filepath"
	"slices"

	"funlab.casa/omen/internal/shared/program"
	"funlab.casa/omen/internal/shared/report"
)

// SecretsDir contains one subdirectory per secret, which holds one file per key of the secret.
const SecretsDir = runDir + "/secrets"

// Secret is a [[secret]] table. It describes a secret in OpenBao's KV engine that the agent writes
// to files.
//
// Package secrets hashes this struct, so its fields and their order must not change.
type Secret struct {
	// Name is the last part of the secret's path in OpenBao, of up to 64 lower-case letters,
	// digits, dots, hyphens and underscores. Required.
	Name string `toml:"name"`
	// Owner is the `user` or `user:group` that owns the files. Root owns their directory. Default:
	// the `User=` of `unit`, or root.
	Owner string `toml:"owner"`
	// KeyMode is the mode of the files: `"0400"`, `"0440"`, `"0600"` or `"0640"`.
	KeyMode string        `toml:"key_mode"`
	Service SecretService `toml:"service"`
}

// SecretService is a [secret.service] table. It names the service to reload or restart when the
// secret changes. Its keys have the same meaning as in [Service].
type SecretService struct {
	// Unit is the systemd service that reads the files. At boot, it starts after the files have
	// been restored.
	Unit string `toml:"unit"`
	// Action is the action after the secret changes: `restart`, `reload` or `none`.
	// Default: `reload` if `reload` is set, `restart` if only `unit` is set, otherwise `none`.
	Action string `toml:"action"`
	// Reload is a command that root runs after the secret changes, as a full path followed by
	// arguments.
	Reload []string `toml:"reload"`
}

// Dir returns the directory that contains the secret's files.
func (s *Secret) Dir() string { return SecretsDir + "/" + s.Name }

// Mode returns KeyMode as permission bits.
func (s *Secret) Mode() uint32 { return Files{KeyMode: s.KeyMode}.Mode() }

func (s *Secret) applyDefaults() {
	normalizeUser(&s.Owner)
	normalizeUnit(&s.Service.Unit)
	setDefault(&s.KeyMode, "0600")
	if len(s.KeyMode) == 3 {
		s.KeyMode = "0" + s.KeyMode
	}
	switch {
	case len(s.Service.Reload) > 0:
		setDefault(&s.Service.Action, ActionReload)
	case s.Service.Unit != "":
		setDefault(&s.Service.Action, ActionRestart)
	default:
		setDefault(&s.Service.Action, ActionNone)
	}
}

// checkSecret validates secret i, and checks that it does not conflict with the rest of the
// configuration.
func (c *Config) checkSecret(i int) *validationError {
	s := &c.Secrets[i]
	errorAt := newErrorFunc("secret", i)
	switch {
	case i >= program.MaxSecrets:
		return errorAt("", "a host can have at most 32 secrets, so put several keys into one secret", "too many secrets: %d", len(c.Secrets))
	case !report.ValidName(s.Name):
		return errorAt("name", "use the last part of its path in OpenBao: up to 64 lower-case letters, digits, dots, hyphens and underscores", "invalid setting name = %q", s.Name)
	case slices.ContainsFunc(c.Secrets[:i], func(other Secret) bool { return other.Name == s.Name }):
		return errorAt("name", "remove one of the tables", "duplicate name %q", s.Name)
	case slices.ContainsFunc(c.Certificates, func(cert Certificate) bool { return cert.Name == filepath.Base(SecretsDir) }):
		return errorAt("", "give that certificate another name", "a certificate is named secrets, but omen-agent needs the directory %s for the secrets", SecretsDir)
	case s.Owner != "" && checkUser(s.Owner) != nil:
		return errorAt("owner", "use \"user\" or \"user:group\"", "owner = %q: %w", s.Owner, checkUser(s.Owner))
	case !slices.Contains(keyModes, s.KeyMode):
		return errorAt("key_mode", "use \"0600\", or \"0640\" for a group. Other users must not have access", "invalid setting key_mode = %q", s.KeyMode)
	}
	errorAt = newErrorFunc("secret.service", i)
	if verr := s.Service.check(errorAt); verr != nil || c.elsewhere {
		return verr
	}
	return Service{Reload: s.Service.Reload}.checkExecutables(errorAt)
}

func (s SecretService) check(errorAt errorFunc) *validationError {
	hasReloadCommand := len(s.Reload) > 0
	switch {
	case s.Unit != "" && (!unitNamePattern.MatchString(s.Unit) || filepath.Ext(s.Unit) != ".service"):
		return errorAt("unit", "use the full name, ending in .service", "invalid setting unit = %q", s.Unit)
	case s.Action != ActionRestart && s.Action != ActionReload && s.Action != ActionNone:
		return errorAt("action", "use \"restart\", \"reload\" or \"none\"", "invalid setting action = %q", s.Action)
	case hasReloadCommand && s.Action != ActionReload:
		return errorAt("action", "use action = \"reload\"", "reload does not work with action = %q", s.Action)
	case s.Action != ActionNone && s.Unit == "" && !hasReloadCommand:
		return errorAt("action", "add unit, or remove the line", "action = %q requires unit", s.Action)
	case hasReloadCommand && !filepath.IsAbs(s.Reload[0]):
		return errorAt("reload", "give the program's full path, followed by its arguments. The command is not run by a shell", "invalid setting reload = %q", s.Reload)
	}
	return nil
}
