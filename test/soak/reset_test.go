// SPDX-License-Identifier: Apache-2.0

//go:build long

package soak_test

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"net"
	"time"

	"github.com/gofrs/flock"
	"github.com/google/go-tpm/tpm2"

	"funlab.casa/omen/tpmsim"
)

// resetTPM power-cycles the TPM between two of omen-agent's connections. Like a real TPM's device,
// the socket stays in place. [tpmsim.TPM.Reboot] removes the socket for a moment, and omen-agent
// rightly fails a renewal that finds no TPM.
func resetTPM(ctx context.Context, tpm *tpmsim.TPM) (err error) {
	lock := flock.New(tpm.Socket() + ".lock") // omen-agent holds this lock while it is connected
	if _, err := lock.TryLockContext(ctx, time.Millisecond); err != nil {
		return fmt.Errorf("lock the TPM: %w", err)
	}
	defer func() { err = errors.Join(err, lock.Close()) }()
	// The reset discards all handles, which would hide a leak from checkNoLeftovers.
	leaked, err := tpm.Leaks()
	if err != nil {
		return err
	}
	if len(leaked) > 0 {
		return fmt.Errorf("leaked TPM handles: %x", leaked)
	}
	if err := initTPM(ctx, tpm); err != nil {
		return fmt.Errorf("initialize the TPM: %w", err)
	}
	// Startup succeeds only on a TPM that has been reset.
	if _, err := (tpm2.Startup{StartupType: tpm2.TPMSUClear}).Execute(tpm); err != nil {
		return fmt.Errorf("start the TPM: %w", err)
	}
	return nil
}

// initTPM sends CMD_INIT on swtpm's control socket.
func initTPM(ctx context.Context, tpm *tpmsim.TPM) error {
	const cmdInit, noFlags = 2, 0
	connection, err := new(net.Dialer).DialContext(ctx, "unix", tpm.Socket()+".ctrl")
	if err != nil {
		return err
	}
	defer func() { _ = connection.Close() }()
	if err := connection.SetDeadline(time.Now().Add(time.Minute)); err != nil {
		return err
	}
	if err := binary.Write(connection, binary.BigEndian, []uint32{cmdInit, noFlags}); err != nil {
		return err
	}
	var result uint32
	if err := binary.Read(connection, binary.BigEndian, &result); err != nil {
		return err
	}
	if result != 0 {
		return fmt.Errorf("swtpm returned %#x", result)
	}
	return nil
}
