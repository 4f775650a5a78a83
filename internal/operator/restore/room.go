// SPDX-License-Identifier: Apache-2.0

package restore

import (
	"cmp"
	"errors"
	"io/fs"
	"path/filepath"

	"github.com/prometheus/procfs"

	"funlab.casa/omen/internal/util/diskspace"
	"funlab.casa/omen/internal/util/errhint"
)

// What the temporary OpenBao needs: a fixed amount, and a multiple of the snapshot's size. Its disk holds the
// upload, the storage before and after the load, and the copy in loadedData.
const (
	fixedNeed    = 256 << 20
	memoryFactor = 2
	diskFactor   = 8
)

const roomHint = "free some, or use a spare machine"

// checkRoomForStaging keeps the temporary OpenBao from taking what a live server needs.
func (r *Restore) checkRoomForStaging() error {
	proc, err := procfs.NewFS(cmp.Or(r.procDir, procfs.DefaultMountPoint))
	if err != nil {
		return err
	}
	memory, err := proc.Meminfo()
	if err != nil {
		return err
	}
	available := *cmp.Or(memory.MemAvailableBytes, new(uint64))
	if need := fixedNeed + memoryFactor*r.Backup.SnapshotSize; available < need {
		return errhint.Errorf(roomHint, "a temporary OpenBao needs %s of memory, but only %s are available", diskspace.Format(need), diskspace.Format(available))
	}
	return r.checkSpace(filepath.Dir(stateDir), fixedNeed+diskFactor*r.Backup.SnapshotSize)
}

// checkSpace checks the file system on which a directory is, or would be created.
func (r *Restore) checkSpace(dir string, need uint64) error {
	space, err := diskspace.Of(r.Path(dir))
	if errors.Is(err, fs.ErrNotExist) && dir != filepath.Dir(dir) {
		return r.checkSpace(filepath.Dir(dir), need)
	}
	if err == nil && space.Free < need {
		return errhint.Errorf(roomHint, "the restore needs %s of disk space in %s, but only %s are free", diskspace.Format(need), dir, diskspace.Format(space.Free))
	}
	return err
}
