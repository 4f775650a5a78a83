// SPDX-License-Identifier: Apache-2.0

package openbao

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"

	"github.com/openbao/openbao/api/v2"
	"golang.org/x/sys/unix"
)

const maxTLSFileSize = 16 << 20

// checkTLSFiles rejects devices and oversized files in the certificate and key settings, because
// OpenBao's client library reads them without a limit. Unreadable files are left for the library to
// report. A pipe is allowed, so that a script can pass a key without writing it to disk.
func checkTLSFiles() error {
	for _, variable := range []string{api.EnvVaultCACert, api.EnvVaultCAPath, api.EnvVaultClientCert, api.EnvVaultClientKey} {
		for _, path := range filesBelow(api.ReadBaoVariable(variable)) {
			info, err := os.Stat(path)
			if err == nil && (info.Mode()&fs.ModeDevice != 0 || info.Size() > maxTLSFileSize) {
				return fmt.Errorf("%s: %s is not a regular file of at most %d MiB", variable, path, maxTLSFileSize>>20)
			}
		}
	}
	return nil
}

// unreadableCAHint returns a hint if the caller may not read the file in BAO_CACERT.
func unreadableCAHint() string {
	if err := unix.Access(api.ReadBaoVariable(api.EnvVaultCACert), unix.R_OK); !errors.Is(err, fs.ErrPermission) {
		return ""
	}
	return `set BAO_CACERT to a copy of that file that you can read, or work in root's login shell, which "sudo -i" opens`
}

// filesBelow returns root and, if it is a directory, all paths below it.
func filesBelow(root string) (paths []string) {
	_ = filepath.WalkDir(root, func(path string, _ fs.DirEntry, _ error) error {
		paths = append(paths, path)
		return nil
	})
	return paths
}
