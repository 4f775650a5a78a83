// SPDX-License-Identifier: Apache-2.0

package baotest

import (
	"errors"
	"os"
	"os/exec"
	"path/filepath"

	"funlab.casa/omen/internal/testutil/testnet"
)

// baoVariable names the server's binary.
const baoVariable = "OMEN_BAO"

// FindBao returns the path of the OpenBao binary: OMEN_BAO, the one that make setup provided, or
// the one in PATH.
func FindBao() (string, error) {
	if named := os.Getenv(baoVariable); named != "" {
		return filepath.Abs(named)
	}
	path, err := providedBao()
	if err == nil {
		return path, nil
	}
	path, pathErr := exec.LookPath("bao")
	if pathErr != nil {
		return "", errors.Join(err, pathErr)
	}
	return filepath.Abs(path)
}

func providedBao() (string, error) {
	tools, err := testnet.FindTools()
	if err != nil {
		return "", err
	}
	return tools.Bao()
}
