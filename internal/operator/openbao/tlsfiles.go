// SPDX-License-Identifier: Apache-2.0

package openbao

import (
	"fmt"
	"io/fs"
	"os"
	"path/filepath"

	"github.com/openbao/openbao/api/v2"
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

// filesBelow returns root and, if it is a directory, all paths below it.
func filesBelow(root string) (paths []string) {
	_ = filepath.WalkDir(root, func(path string, _ fs.DirEntry, _ error) error {
		paths = append(paths, path)
		return nil
	})
	return paths
}
