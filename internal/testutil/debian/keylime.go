// SPDX-License-Identifier: Apache-2.0

package debian

import (
	"embed"
	"os"
	"path/filepath"

	"funlab.casa/omen/internal/testutil/testnet"
)

//go:embed keylime
var keylimeFiles embed.FS

// keylimeUnitPaths maps each embedded systemd file from Keylime's packages to its installed path.
var keylimeUnitPaths = map[string]string{
	"keylime-sysusers.conf": "/usr/lib/sysusers.d/keylime.conf",
	"keylime-tmpfiles.conf": "/usr/lib/tmpfiles.d/keylime.conf",
	KeylimeAgentService:     "/usr/lib/systemd/system/" + KeylimeAgentService,
}

// InstallKeylimeUnits installs Keylime's systemd units and its sysusers.d and tmpfiles.d files. The
// keylime user and its directories are created at the next boot.
func (r Root) InstallKeylimeUnits() error {
	for name, path := range keylimeUnitPaths {
		text, err := keylimeFiles.ReadFile("keylime/" + name)
		if err != nil {
			return err
		}
		if err := r.WriteFile(path, string(text)); err != nil {
			return err
		}
	}
	return r.installShippedUnits()
}

// installShippedUnits installs those of Keylime's own units that the omen package ships.
func (r Root) installShippedUnits() error {
	module, err := testnet.FindModule()
	if err != nil {
		return err
	}
	for _, name := range []string{"keylime_verifier.service", "keylime_registrar.service", "agent/var-lib-keylime-secure.mount"} {
		text, err := os.ReadFile(filepath.Join(module, "dist/keylime", name))
		if err != nil {
			return err
		}
		if err := r.WriteFile("/usr/lib/systemd/system/"+filepath.Base(name), string(text)); err != nil {
			return err
		}
	}
	return nil
}

// InstallKeylime installs what Keylime's packages would install, except for the agent's binary: the
// units, the main configuration files, and symlinks to the programs in venv. The Python environment
// venv must be mounted at the same path inside the system.
func (r Root) InstallKeylime(venv string) error {
	if err := r.InstallKeylimeUnits(); err != nil {
		return err
	}
	for _, name := range []string{"keylime_verifier", "keylime_registrar", "keylime_tenant"} {
		if err := os.Symlink(filepath.Join(venv, "bin", name), filepath.Join(string(r), "usr/bin", name)); err != nil {
			return err
		}
	}
	for _, component := range []string{"verifier", "registrar", "tenant", "agent", "ca", "logging"} {
		text, err := os.ReadFile(filepath.Join(venv, "share", "keylime", component+".conf"))
		if err != nil {
			return err
		}
		if err := r.WriteFile("/etc/keylime/"+component+".conf", string(text)); err != nil {
			return err
		}
	}
	return nil
}
