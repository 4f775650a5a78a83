// SPDX-License-Identifier: Apache-2.0

package config

import (
	"errors"
	"os"
	"path/filepath"
	"testing"

	"funlab.casa/omen/internal/util/safefs"
)

// TestReadChecksOnlyFilePermissions checks that Read accepts a configuration that Load
// rejects, but still rejects a file that other users can write.
func TestReadChecksOnlyFilePermissions(t *testing.T) {
	path := filepath.Join(newConfigDir(t), "agent.toml")
	if _, err := Read(path); !errors.Is(err, os.ErrNotExist) {
		t.Errorf("absent: %v", err)
	}
	writeFile(t, path, "later = 1\n[pki]\nanchor = \"/not/mounted/yet.pem\"\n[[certificate]]\nname = \"web\"\nprofile = \"general\"\n", 0o644)
	c, err := Read(path)
	if err != nil || len(c.Certificates) != 1 || c.TPM.Device != "/dev/tpmrm0" {
		t.Errorf("%+v, %v", c, err)
	}
	if _, err := Load(path); err == nil {
		t.Error("Load accepts the invalid file")
	}
	writeFile(t, path, "[[certificate]]\n", 0o666)
	if _, err := Read(path); !errors.Is(err, safefs.ErrUntrusted) {
		t.Errorf("world-writable file: %v", err)
	}
}
