// SPDX-License-Identifier: Apache-2.0

package safefs

import (
	"io"
	"syscall"
	"testing"
)

func TestUnreadableExcludesDamage(t *testing.T) {
	for err, want := range map[error]bool{
		syscall.EIO: true, syscall.EACCES: true,
		syscall.ENOENT: false, syscall.ELOOP: false, syscall.EISDIR: false, syscall.ENXIO: false, io.ErrUnexpectedEOF: false,
	} {
		if Unreadable(err) != want {
			t.Errorf("%v: want %t", err, want)
		}
	}
}
