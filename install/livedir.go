// SPDX-License-Identifier: Apache-2.0

package install

import (
	"errors"
	"path"
	"syscall"

	"funlab.casa/omen/install/internal/livedir"
	"funlab.casa/omen/internal/util/safefs"
)

// populateLiveDir installs the files of snap in dir, and removes files that exist only in the
// generations in others. It first tries to restore the backups of the last change, because that
// needs no free disk space.
func populateLiveDir(hs *hostState, dir *livedir.Dir, snap snapshot, others ...snapshot) error {
	files := hs.liveFiles(snap)
	obsolete := snap.obsoleteNames(others...)
	if dir.Matches(files, obsolete) {
		return nil
	}
	// Try the backups first. If they are missing or belong to another generation, the files are
	// written from the store below.
	if err := dir.Rollback(); err == nil && dir.Matches(files, obsolete) {
		return nil
	}
	if err := dir.Stage(files, obsolete); err != nil {
		return err
	}
	return dir.Switch(files, obsolete)
}

// resetLiveDir is like populateLiveDir, for a directory in which an interrupted installation may
// have left files from two generations.
func resetLiveDir(hs *hostState, dir *livedir.Dir, snap snapshot) (err error) {
	var interrupted snapshot
	if hs.journal != nil {
		if interrupted, err = hs.loadGeneration(hs.journal.To); err != nil {
			return err
		}
	}
	return populateLiveDir(hs, dir, snap, hs.current, interrupted)
}

// createLiveDir creates the named directory and fills it with the files of the current generation.
func createLiveDir(hs *hostState, name string) error {
	dir, err := livedir.Make(hs.config.Root, name)
	if err != nil {
		return err
	}
	defer dir.Close()
	if err := populateLiveDir(hs, dir, hs.current); err != nil {
		return err
	}
	return dir.Clear()
}

// emptyLiveDir removes the files of all generations from the live directory.
func emptyLiveDir(hs *hostState) error {
	return hs.config.withLiveDir(func(dir *livedir.Dir) error {
		snapshots, err := loadAllGenerations(hs)
		if err != nil {
			return err
		}
		if err := dir.Remove(snapshot{}.obsoleteNames(snapshots...)); err != nil {
			return err
		}
		return dir.Clear()
	})
}

func loadAllGenerations(hs *hostState) ([]snapshot, error) {
	numbers, err := hs.store.Numbers()
	if err != nil {
		return nil, err
	}
	var snapshots []snapshot
	for _, number := range numbers {
		snap, err := hs.loadGeneration(number)
		if err != nil {
			return nil, err
		}
		snapshots = append(snapshots, snap)
	}
	return snapshots, nil
}

// removeLiveDir removes the live directory if it is empty. For Keylime's certificate set, it also
// removes the parent of the live directory if that is empty.
func removeLiveDir(cfg installerConfig) error {
	err := removeDirIfEmpty(cfg, cfg.Set.liveDir())
	if err != nil || !cfg.Set.usesSymlink() {
		return err
	}
	err = removeDirIfEmpty(cfg, path.Dir(cfg.Set.liveDir()))
	if errors.Is(err, syscall.EROFS) || errors.Is(err, syscall.EBUSY) {
		return nil // the parent is a mount point of omen-agent's systemd sandbox
	}
	return err
}

func removeDirIfEmpty(cfg installerConfig, name string) error {
	parent, err := safefs.Open(cfg.Root, path.Dir(name))
	if err != nil {
		return safefs.IgnoreNotExist(err)
	}
	defer parent.Close()
	if err := parent.RemoveDirIfEmpty(path.Base(name)); err != nil {
		return err
	}
	if err := parent.RemoveDirIfEmpty(livedir.TempName(name)); err != nil {
		return err
	}
	return parent.Sync()
}
