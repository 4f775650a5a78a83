// SPDX-License-Identifier: Apache-2.0

package autounseal

import (
	"context"
	"errors"
	"fmt"
	"time"

	"golang.org/x/sys/unix"

	"funlab.casa/omen/internal/tpm"
	"funlab.casa/omen/internal/tpm/latetpm"
	"funlab.casa/omen/internal/util/sleep"
)

// ErrLateTPM means that the TPM device appeared after systemd had set up the sandbox of
// omen-auto-unseal.service. The unit must restart to gain access to the device.
var ErrLateTPM = errors.New("appeared after this unit was started; restarting to use it")

const (
	// driverTimeout limits how long the unit waits for the TPM driver to load.
	driverTimeout = 5 * time.Minute
	// bootWindow is the period after boot during which a driver may load at the same time as the
	// unit starts.
	bootWindow = 10 * time.Minute
)

// A driverWaiter waits for a TPM driver that the kernel loads late in the boot.
type driverWaiter struct {
	device  latetpm.Device
	timeout time.Duration
	// loadedEarlier is true if this process started long after boot and found the driver loaded.
	// An inaccessible TPM then means that the sandbox denies the device, so restarting the unit
	// would not help.
	loadedEarlier bool
}

// newDriverWaiter records whether the driver for the TPM at path is already loaded. Call it before
// waiting for OpenBao, so that a driver that loads during that wait counts as late.
func (m Machine) newDriverWaiter(path string) driverWaiter {
	device := latetpm.NewDevice(m.Root, path)
	return driverWaiter{device: device, timeout: driverTimeout, loadedEarlier: device.InKernel() && !justBooted()}
}

func justBooted() bool {
	var uptime unix.Timespec
	err := unix.ClockGettime(unix.CLOCK_BOOTTIME, &uptime)
	return err == nil && time.Duration(uptime.Nano()) < bootWindow
}

// wait blocks until the kernel has loaded the driver for a TPM that could not be opened, and then
// returns [ErrLateTPM]. It returns cause unchanged if the failure has a different reason, or if the
// driver does not load in time.
func (w driverWaiter) wait(ctx context.Context, cause error) error {
	// Access is denied if the TPM appeared after systemd resolved DeviceAllow= but before it
	// applied BindPaths=.
	inaccessible := errors.Is(cause, tpm.ErrAbsent) || errors.Is(cause, tpm.ErrDenied)
	if !inaccessible || w.device.Path == "" || w.loadedEarlier {
		return cause
	}
	ctx, cancel := context.WithTimeout(ctx, w.timeout)
	defer cancel()
	for !w.device.InKernel() {
		if !sleep.For(ctx, pollInterval) {
			return cause
		}
	}
	return fmt.Errorf("%s %w", w.device.Path, ErrLateTPM)
}
