// SPDX-License-Identifier: Apache-2.0

package tpm_test

import (
	"net"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/gofrs/flock"

	"funlab.casa/omen/internal/testutil/testenv"
	"funlab.casa/omen/internal/tpm"
)

// tcpLockPath returns the lock file that the current user uses for a TPM at a TCP address.
func tcpLockPath(address string) string {
	dir := os.TempDir()
	if os.Geteuid() == 0 {
		dir = "/run"
	}
	return filepath.Join(dir, "omen-tpm-"+address+".lock")
}

func TestLockInTempDirDoesNotBlockRoot(t *testing.T) {
	testenv.Require(t, testenv.Root())
	t.Setenv("TMPDIR", t.TempDir())
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer listener.Close()
	address := listener.Addr().String()
	attackerLock := flock.New(filepath.Join(os.TempDir(), "omen-tpm-"+address+".lock"))
	if err := attackerLock.Lock(); err != nil {
		t.Fatal(err)
	}
	defer attackerLock.Close()
	defer os.Remove(tcpLockPath(address))
	conn, err := tpm.Open(t.Context(), tpm.Config{Device: "tcp:" + address, LockWait: 100 * time.Millisecond})
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	if info, err := os.Stat(tcpLockPath(address)); err != nil || info.Mode() != 0o600 {
		t.Errorf("lock file: %v, %v", info, err)
	}
}
