// SPDX-License-Identifier: Apache-2.0

package main

import (
	"fmt"
	"time"

	"funlab.casa/omen/internal/host/daemon"
	"funlab.casa/omen/internal/tpm/latetpm"
)

// lateTPMRestartDelay limits how often the daemon restarts for a TPM that was already hidden when
// the process started.
const lateTPMRestartDelay = time.Hour

// lateTPMWatcher detects a TPM that appeared after systemd set up this process's private /dev
// (PrivateDevices=). Only a new process can use such a TPM.
type lateTPMWatcher struct {
	device           latetpm.Device
	elapsed          func() time.Duration
	restartNotBefore time.Duration // earliest time for a restart, as returned by elapsed
}

func newLateTPMWatcher(device string) *lateTPMWatcher {
	w := &lateTPMWatcher{device: latetpm.NewDevice("/", device), elapsed: daemon.WallClock{}.Elapsed}
	return w.start()
}

// start delays the first restart if the TPM is already hidden, because a restart may not fix that.
func (w *lateTPMWatcher) start() *lateTPMWatcher {
	if w.device.Hidden() {
		w.restartNotBefore = w.elapsed() + lateTPMRestartDelay
	}
	return w
}

// checkAppeared returns an error if the process must restart to gain access to the TPM.
func (w *lateTPMWatcher) checkAppeared() error {
	if !w.device.Hidden() || w.elapsed() < w.restartNotBefore {
		return nil
	}
	return fmt.Errorf("%s appeared after this process was started; restarting to use it", w.device.Path)
}
