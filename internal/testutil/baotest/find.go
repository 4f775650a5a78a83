// SPDX-License-Identifier: Apache-2.0

package baotest

import (
	"errors"
	"os"
	"os/exec"
	"path/filepath"

	"funlab.casa/omen/internal/testutil/testenv"
	"funlab.casa/omen/internal/testutil/testnet"
)

// baoEnv is the environment variable that overrides the path of the OpenBao binary.
const baoEnv = "OMEN_BAO"

// OpenBao is the prerequisite of tests that run the OpenBao binary.
func OpenBao() testenv.Prerequisite {
	return testenv.Prerequisite{Name: "OpenBao", Check: func() error {
		_, err := FindBao()
		return err
	}}
}

// FindBao returns the path of the OpenBao binary. It tries $OMEN_BAO, the binary that "make setup"
// provided, and $PATH, in that order.
func FindBao() (string, error) {
	if fromEnv := os.Getenv(baoEnv); fromEnv != "" {
		return filepath.Abs(fromEnv)
	}
	path, err := cachedBao()
	if err == nil {
		return path, nil
	}
	path, pathErr := exec.LookPath("bao")
	if pathErr != nil {
		return "", errors.Join(err, pathErr)
	}
	return filepath.Abs(path)
}

func cachedBao() (string, error) {
	tools, err := testnet.FindTools()
	if err != nil {
		return "", err
	}
	return tools.Bao()
}
