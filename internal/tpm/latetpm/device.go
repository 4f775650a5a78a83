// SPDX-License-Identifier: Apache-2.0

package latetpm

import (
	"os"
	"path/filepath"
	"strings"
)

// Device is a TPM device node that a systemd sandbox may hide. For the zero value, all methods
// return false.
type Device struct {
	Path        string // the device node, such as /dev/tpmrm0
	SysClassDir string // normally /sys/class
}

// NewDevice returns the Device for path, with sysfs mounted below root. It returns the zero value
// if path is not in /dev, or if systemd did not start this process.
func NewDevice(root, path string) Device {
	if !strings.HasPrefix(path, "/dev/") || os.Getenv("INVOCATION_ID") == "" {
		return Device{}
	}
	return Device{Path: path, SysClassDir: filepath.Join("/", root, "sys/class")}
}

// InKernel reports whether a driver has registered the device.
func (d Device) InKernel() bool {
	if d.Path == "" {
		return false
	}
	for _, class := range []string{"tpm", "tpmrm"} {
		if _, err := os.Stat(filepath.Join(d.SysClassDir, class, filepath.Base(d.Path))); err == nil {
			return true
		}
	}
	return false
}

// Hidden reports whether the kernel has the device, but this process cannot see its node.
func (d Device) Hidden() bool {
	_, err := os.Stat(d.Path)
	return os.IsNotExist(err) && d.InKernel()
}
