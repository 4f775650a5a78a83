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

func TestLateDriverRestartsTheUnit(t *testing.T) {
	for name, row := range map[string]struct {
		failure error
		loads   bool
		settled bool
		want    error
	}{
		"the driver loads":                 {failure: tpm.ErrAbsent, loads: true, want: ErrLateTPM},
		"DeviceAllow= came too early":      {failure: tpm.ErrDenied, loads: true, want: ErrLateTPM},
		"the driver never loads":           {failure: tpm.ErrAbsent, want: tpm.ErrAbsent},
		"the sandbox never admits the TPM": {failure: tpm.ErrAbsent, loads: true, settled: true, want: tpm.ErrAbsent},
		"another TPM":                      {failure: tpm.ErrStorage, loads: true, want: tpm.ErrStorage},
		"success":                          {loads: true},
	} {
		t.Run(name, func(t *testing.T) {
			device := latetpm.Device{Path: "/dev/tpmrm7", Classes: t.TempDir()}
			wait := driverWait{device: device, timeout: time.Millisecond, settled: row.settled}
			if row.loads {
				wait.timeout = time.Minute
			}
			result := make(chan error)
			go func() { result <- wait.await(t.Context(), row.failure) }()
			if row.loads {
				if err := os.MkdirAll(filepath.Join(device.Classes, "tpmrm", "tpmrm7"), 0o755); err != nil {
					t.Error(err)
				}
			}
			if err := <-result; !errors.Is(err, row.want) {
				t.Errorf("got %v, want %v", err, row.want)
			}
		})
	}
}
