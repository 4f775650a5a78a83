// SPDX-License-Identifier: Apache-2.0

package safefs

import (
	"errors"
	"syscall"
)

// Unreadable reports whether a read failed for a reason that is unrelated to the file's content,
// such as an I/O error or missing permissions. It is false for a file that is missing, corrupt or
// of the wrong type.
func Unreadable(err error) bool {
	errno, ok := errors.AsType[syscall.Errno](err)
	return ok && errno != syscall.ENOENT && errno != syscall.ELOOP && errno != syscall.EISDIR && errno != syscall.ENXIO
}
