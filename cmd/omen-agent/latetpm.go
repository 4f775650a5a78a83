// SPDX-License-Identifier: Apache-2.0

package main

import (
	"fmt"
	"time"

	"funlab.casa/omen/internal/host/daemon"
	"funlab.casa/omen/internal/tpm/latetpm"
)

// betweenLate limits restarts for a TPM that was already missing at the start of the process.
const betweenLate = time.Hour

// lateTPM watches for a TPM that appears after systemd has set up this process's devices
// (PrivateDevices=). Only the next process will see it.
type lateTPM struct {
	device  latetpm.Device
	elapsed func() time.Duration
	late    time.Duration // from when on the kernel's word is enough
}

func watchTPM(device string) *lateTPM {
	w := &lateTPM{device: latetpm.Watch("/", device), elapsed: daemon.WallClock{}.Elapsed}
	return w.begin()
}

// begin delays the restart if the device is missing from the start: that may be permanent.
func (w *lateTPM) begin() *lateTPM {
	if w.device.Hidden() {
		w.late = w.elapsed() + betweenLate
	}
	return w
}

// came returns an error if this process has to restart to see the TPM.
func (w *lateTPM) came() error {
	if !w.device.Hidden() || w.elapsed() < w.late {
		return nil
	}
	return fmt.Errorf("%s appeared after this process was started; restarting to use it", w.device.Path)
}
