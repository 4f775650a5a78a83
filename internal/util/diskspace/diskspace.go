// SPDX-License-Identifier: Apache-2.0

// Package diskspace measures the free space of a file system, and decides when that is low. Start with [Of].
package diskspace

import (
	"fmt"
	"os"

	"golang.org/x/sys/unix"
)

// Space describes a file system, in bytes.
type Space struct {
	Free  uint64 // without the space that only root may use
	Total uint64
}

// Of returns the space of the file system that has the file at path.
func Of(path string) (Space, error) {
	var stat unix.Statfs_t
	if err := unix.Statfs(path, &stat); err != nil {
		return Space{}, &os.PathError{Op: "statfs", Path: path, Err: err}
	}
	blockSize := uint64(stat.Frsize) //nolint:gosec // never negative
	return Space{Free: stat.Bavail * blockSize, Total: stat.Blocks * blockSize}, nil
}

// IsLow reports whether less than a tenth, and less than 1 GB, is free. Either limit alone would always hold for
// some healthy disks: the first for large ones, and the second for small ones.
func (s Space) IsLow() bool { return s.Free < s.Total/10 && s.Free < 1e9 }

// Format returns a size in MB.
func Format(bytes uint64) string { return fmt.Sprintf("%.1f MB", float64(bytes)/1e6) }
