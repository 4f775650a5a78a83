// SPDX-License-Identifier: Apache-2.0

package config

import (
	"errors"
	"slices"

	"funlab.casa/omen/internal/util/errhint"
	"funlab.casa/omen/internal/util/safefs"
)

// CheckDirectory returns an error if another user could redirect the path of a certificate's directory, in
// which omen-agent replaces files as root. [Load] does not check that, because the fault of one directory must
// not stop the other certificates and the secrets. The error is an *Error if the directory is configured.
func (c *Config) CheckDirectory(root, dir string) error {
	const hint = "use a directory that only root can change, and whose parents only root can change"
	_, _, err := safefs.ResolveTrusted(root, dir)
	if !errors.Is(err, safefs.ErrUntrusted) {
		return nil
	}
	i := slices.IndexFunc(c.Certificates, func(cert Certificate) bool { return cert.Files.Folder == dir })
	if i < 0 {
		return errhint.Errorf("only root may be able to change the parents of that directory", "%s: %w", dir, err)
	}
	key := c.Certificates[i].Files.dirKey()
	return c.withLocation(newErrorFunc("certificate.files", i)(key, hint, "%s = %q: %w", key, dir, err))
}

// CheckDirectories returns the errors of [Config.CheckDirectory] for all certificates but Keylime's, whose
// directory is fixed.
func (c *Config) CheckDirectories(root string) (errs []error) {
	for _, cert := range c.Certificates {
		if cert.Profile != General {
			continue
		}
		if err := c.CheckDirectory(root, cert.Files.Folder); err != nil {
			errs = append(errs, err)
		}
	}
	return errs
}
