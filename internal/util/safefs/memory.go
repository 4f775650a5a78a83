// SPDX-License-Identifier: Apache-2.0

package safefs

import "golang.org/x/sys/unix"

// InMemory reports whether the file at path is on a tmpfs or ramfs. It follows symlinks.
func InMemory(path string) (bool, error) {
	var stat unix.Statfs_t
	err := unix.Statfs(path, &stat)
	return isMemoryFileSystem(&stat), pathError("statfs", path, err)
}

func isMemoryFileSystem(stat *unix.Statfs_t) bool {
	return stat.Type == unix.TMPFS_MAGIC || stat.Type == unix.RAMFS_MAGIC
}
