// SPDX-License-Identifier: Apache-2.0

package autounseal

import (
	"errors"
	"os"
	"path/filepath"
	"testing"
	"time"

	"funlab.casa/omen/internal/tpm"
	"funlab.casa/omen/internal/tpm/latetpm"
)

func TestLateTPMDriverRestartsUnit(t *testing.T) {
	for name, tc := range map[string]struct {
		cause         error
		driverLoads   bool
		loadedEarlier bool
		want          error
	}{
		"the driver loads":                 {cause: tpm.ErrAbsent, driverLoads: true, want: ErrLateTPM},
		"DeviceAllow= came too early":      {cause: tpm.ErrDenied, driverLoads: true, want: ErrLateTPM},
		"the driver never loads":           {cause: tpm.ErrAbsent, want: tpm.ErrAbsent},
		"the sandbox never admits the TPM": {cause: tpm.ErrAbsent, driverLoads: true, loadedEarlier: true, want: tpm.ErrAbsent},
		"another TPM":                      {cause: tpm.ErrWrongSRK, driverLoads: true, want: tpm.ErrWrongSRK},
		"success":                          {driverLoads: true},
	} {
		t.Run(name, func(t *testing.T) {
			device := latetpm.Device{Path: "/dev/tpmrm7", SysClassDir: t.TempDir()}
			waiter := driverWaiter{device: device, timeout: time.Millisecond, loadedEarlier: tc.loadedEarlier}
			if tc.driverLoads {
				waiter.timeout = time.Minute
			}
			result := make(chan error)
			go func() { result <- waiter.wait(t.Context(), tc.cause) }()
			if tc.driverLoads {
				if err := os.MkdirAll(filepath.Join(device.SysClassDir, "tpmrm", "tpmrm7"), 0o755); err != nil {
					t.Error(err)
				}
			}
			if err := <-result; !errors.Is(err, tc.want) {
				t.Errorf("got %v, want %v", err, tc.want)
			}
		})
	}
}
