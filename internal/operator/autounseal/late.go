// SPDX-License-Identifier: Apache-2.0

package autounseal

import (
	"context"
	"errors"
	"fmt"
	"time"

	"golang.org/x/sys/unix"

	"funlab.casa/omen/internal/operator/openbao"
	"funlab.casa/omen/internal/tpm"
	"funlab.casa/omen/internal/tpm/latetpm"
)

// ErrLateTPM means that the TPM appeared after systemd had set up the sandbox of our unit. The unit
// must restart to get access to it.
var ErrLateTPM = errors.New("appeared after this unit was started; restarting to use it")

const (
	// driverTimeout is how long the unit waits for the TPM's driver.
	driverTimeout = 5 * time.Minute
	// bootWindow is the time after boot in which a driver may load just as the unit starts.
	bootWindow = 10 * time.Minute
)

// A driverWait decides whether a TPM that cannot be opened is merely late.
type driverWait struct {
	device  latetpm.Device
	timeout time.Duration
	// loadedEarlier means that the driver was loaded before this process began, long after boot. A restart
	// would not help then: the sandbox does not admit this device.
	loadedEarlier bool
}

// newDriverWait must be called before anything else that waits.
func (m Machine) newDriverWait(path string) driverWait {
	device := latetpm.Watch(m.Root, path)
	return driverWait{device: device, timeout: driverTimeout, loadedEarlier: device.InKernel() && !justBooted()}
}

func justBooted() bool {
	var uptime unix.Timespec
	err := unix.ClockGettime(unix.CLOCK_BOOTTIME, &uptime)
	return err == nil && time.Duration(uptime.Nano()) < bootWindow
}

// wait returns [ErrLateTPM] as soon as the kernel has a TPM that could not be opened. It returns
// failure if that has another cause, or if the driver does not load in time.
func (w driverWait) wait(ctx context.Context, cause error) error {
	// The TPM is denied if it appeared after systemd resolved DeviceAllow=, but before BindPaths=.
	inaccessible := errors.Is(cause, tpm.ErrAbsent) || errors.Is(cause, tpm.ErrDenied)
	if !inaccessible || w.device.Path == "" || w.loadedEarlier {
		return cause
	}
	ctx, cancel := context.WithTimeout(ctx, w.timeout)
	defer cancel()
	for !w.device.InKernel() {
		if !openbao.Sleep(ctx, pollInterval) {
			return cause
		}
	}
	return fmt.Errorf("%s %w", w.device.Path, ErrLateTPM)
}
