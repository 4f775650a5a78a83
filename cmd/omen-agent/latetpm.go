// SPDX-License-Identifier: Apache-2.0

package main

import (
	"fmt"
	"time"

	"funlab.casa/omen/internal/host/daemon"
	"funlab.casa/omen/internal/tpm/latetpm"
)

// lateTPMRestartDelay limits restarts for a TPM that was already missing at the start of the process.
const lateTPMRestartDelay = time.Hour

// lateTPMWatcher watches for a TPM that appears after systemd has set up this process's devices
// (PrivateDevices=). Only the next process will see it.
type lateTPMWatcher struct {
	device           latetpm.Device
	elapsed          func() time.Duration
	restartNotBefore time.Duration // from when on the kernel's word is enough
}

func newLateTPMWatcher(device string) *lateTPMWatcher {
	w := &lateTPMWatcher{device: latetpm.Watch("/", device), elapsed: daemon.WallClock{}.Elapsed}
	return w.start()
}

// start delays the restart if the device is missing from the start: that may be permanent.
func (w *lateTPMWatcher) start() *lateTPMWatcher {
	if w.device.Hidden() {
		w.restartNotBefore = w.elapsed() + lateTPMRestartDelay
	}
	return w
}

// checkAppeared returns an error if this process has to restart to see the TPM.
func (w *lateTPMWatcher) checkAppeared() error {
	if !w.device.Hidden() || w.elapsed() < w.restartNotBefore {
		return nil
	}
	return fmt.Errorf("%s appeared after this process was started; restarting to use it", w.device.Path)
}
