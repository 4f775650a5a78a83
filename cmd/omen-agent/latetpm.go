// SPDX-License-Identifier: Apache-2.0

package main

import (
	"fmt"
	"time"

	"funlab.casa/omen/internal/host/daemon"
	"funlab.casa/omen/internal/tpm/latetpm"
)

// lateTPMRestartDelay is the time that the daemon waits before it restarts, if the TPM device was
// already missing from its private /dev at startup.
const lateTPMRestartDelay = time.Hour

// lateTPMWatcher detects a TPM that appeared after systemd set up this process's private /dev
// (PrivateDevices=). Only a new process can use such a TPM.
type lateTPMWatcher struct {
	device           latetpm.Device
	elapsed          func() time.Duration
	restartNotBefore time.Duration // earliest restart time, measured with w.elapsed
}

func newLateTPMWatcher(device string) *lateTPMWatcher {
	w := &lateTPMWatcher{device: latetpm.NewDevice("/", device), elapsed: daemon.WallClock{}.Elapsed}
	return w.start()
}

// start guards against a restart loop. If the host's TPM is hidden from this process right at
// startup, a restart may not reveal it either, so start delays the restart by lateTPMRestartDelay.
func (w *lateTPMWatcher) start() *lateTPMWatcher {
	if w.device.Hidden() {
		w.restartNotBefore = w.elapsed() + lateTPMRestartDelay
	}
	return w
}

// checkRestartNeeded returns an error if the process must restart to gain access to the TPM.
func (w *lateTPMWatcher) checkRestartNeeded() error {
	if !w.device.Hidden() || w.elapsed() < w.restartNotBefore {
		return nil
	}
	return fmt.Errorf("%s appeared after this process was started; restarting to use it", w.device.Path)
}
