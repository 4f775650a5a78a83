// SPDX-License-Identifier: Apache-2.0

package join

import (
	"errors"
	"io/fs"
	"log/slog"
	"maps"
	"os"
	"path/filepath"
	"slices"

	"golang.org/x/sys/unix"

	"funlab.casa/omen/internal/shared/config"
	"funlab.casa/omen/internal/shared/joindoc"
	"funlab.casa/omen/internal/util/errhint"
	"funlab.casa/omen/internal/util/safefs"
)

// DirName is the name of the join directory, which a join creates next to agent.toml. It holds the
// join document and the CA files that agent.toml refers to.
const DirName = joindoc.DirName

// Files in the join directory. During a first join, the document is stored as joiningDocumentName,
// and finish renames it to documentName. The backup and the empty marker files record the original
// state of the host for a rollback.
const (
	documentName         = joindoc.FileName
	joiningDocumentName  = joindoc.JoiningFileName
	draftName            = "agent.toml"  // the new agent.toml, before it is moved into place
	backupName           = "before.toml" // the previous agent.toml
	markerNoConfig       = "none"        // the host had no agent.toml
	markerNoState        = "first"       // the host had no agent state
	markerNoStateDir     = "homeless"    // the host had no state directory for the agent
	markerNoCertificates = "bare"        // the host had no installed certificates
)

// maxFileSize is the maximum size of the files that a join reads, in bytes. It matches the limit
// for agent.toml in package config.
const maxFileSize = 256 << 10

// A configDir is the open directory that contains agent.toml, normally /etc/omen-agent.
type configDir struct {
	*safefs.Dir
	configName string      // base name of agent.toml
	parent     *safefs.Dir // parent directory; set only if this join created the directory
	log        *slog.Logger
	heldLock   *os.File // the lock file, while this join holds the lock
}

// openConfigDir opens the directory of the agent.toml at path, and creates the directory if it is
// missing.
func openConfigDir(path string, log *slog.Logger) (*configDir, error) {
	dirPath, err := filepath.Abs(filepath.Dir(path))
	if err != nil {
		return nil, err
	}
	d := &configDir{configName: filepath.Base(path), log: log}
	if d.Dir, err = safefs.Open("/", dirPath); err == nil {
		return d, d.checkWritable()
	}
	if !errors.Is(err, fs.ErrNotExist) {
		return nil, err
	}
	if d.parent, err = safefs.Open("/", filepath.Dir(dirPath)); err != nil {
		return nil, err
	}
	if d.Dir, err = d.parent.Mkdir(filepath.Base(dirPath), 0o755, os.Geteuid(), os.Getegid()); err != nil {
		closeErr := d.parent.Close()
		return nil, errors.Join(withRootHint(err), closeErr)
	}
	return d, nil
}

// checkWritable returns an error if this process cannot write to the directory, and closes the
// directory in that case. This detects the problem before the join contacts OpenBao.
func (d *configDir) checkWritable() error {
	if err := unix.Faccessat(d.FD(), ".", unix.W_OK, 0); err != nil {
		accessErr := withRootHint(&fs.PathError{Op: "write in", Path: d.Path(), Err: err})
		closeErr := d.Close()
		return errors.Join(accessErr, closeErr)
	}
	return nil
}

// withRootHint adds the hint to run as root to a permission error, unless the process is already
// root.
func withRootHint(err error) error {
	if errors.Is(err, fs.ErrPermission) && os.Geteuid() != 0 {
		return errhint.Errorf("run the command as root", "%w", err)
	}
	return err
}

// joinDirPath returns the absolute path of the join directory.
func (d *configDir) joinDirPath() string { return d.Path() + "/" + DirName }

// close releases the lock, and removes the directory if this join created it and left it empty.
func (d *configDir) close() {
	d.unlock()
	if d.parent != nil {
		_ = d.parent.RemoveDirIfEmpty(filepath.Base(d.Path())) // a failure leaves only an empty directory
		_ = d.parent.Close()
	}
	_ = d.Close()
}

// A stage is the progress of a host's first join, as recorded by the files in the join directory.
type stage int

const (
	stageNotJoined stage = iota // no join has taken effect, but leftover files may exist
	stageJoining                // the new agent.toml is in place, but the join may be unfinished
	stageJoined
)

// readStage returns the stage that this host has reached, and the join document that it used.
func (d *configDir) readStage() (stage, []byte, error) {
	files, err := d.listJoinDir()
	if err != nil {
		return stageNotJoined, nil, err
	}
	name, currentStage := documentName, stageJoined
	switch {
	case files[documentName]: // a join has finished
	case files[draftName]: // the new agent.toml is not in place yet
	case files[backupName], files[markerNoConfig]:
		name, currentStage = joiningDocumentName, stageJoining
	}
	if !files[name] {
		return stageNotJoined, nil, nil
	}
	var document safefs.File
	err = d.inJoinDir(func(joinDir *safefs.Dir) (err error) {
		document, err = joinDir.Read(name, joindoc.MaxSize)
		return err
	})
	// If the lock is not held, another join may have renamed the file since it was listed. Treat a
	// missing file as not joined.
	if err != nil {
		return stageNotJoined, nil, safefs.IgnoreNotExist(err)
	}
	return currentStage, document.Content, nil
}

// inJoinDir opens the join directory, calls fn with it, and closes it again.
func (d *configDir) inJoinDir(fn func(joinDir *safefs.Dir) error) error {
	joinDir, err := d.OpenSubdir(DirName)
	if err != nil {
		return err
	}
	defer joinDir.Close()
	return fn(joinDir)
}

// listJoinDir returns the set of names in the join directory. The set is empty if the directory
// does not exist.
func (d *configDir) listJoinDir() (map[string]bool, error) {
	files := map[string]bool{}
	err := d.inJoinDir(func(joinDir *safefs.Dir) error {
		names, err := joinDir.Names()
		for _, name := range names {
			files[name] = true
		}
		return err
	})
	return files, safefs.IgnoreNotExist(err)
}

// resetJoinDir creates an empty join directory, replacing any directory that an earlier join left.
func (d *configDir) resetJoinDir() error {
	if err := d.removeJoinDir(); err != nil {
		return err
	}
	joinDir, err := d.Mkdir(DirName, 0o755, os.Geteuid(), os.Getegid())
	if err != nil {
		return err
	}
	defer joinDir.Close()
	return d.Sync()
}

// removeJoinDir removes the join directory. If the directory contains a backup of agent.toml,
// preserveBackup saves it first.
func (d *configDir) removeJoinDir() error {
	if err := d.preserveBackup(); err != nil {
		return err
	}
	// Remove the join documents first, so that a partly removed directory never looks like a join
	// in progress.
	err := d.inJoinDir(func(joinDir *safefs.Dir) error { return removeFiles(joinDir, joiningDocumentName, documentName) })
	if err != nil {
		return safefs.IgnoreNotExist(err)
	}
	if err := d.RemoveFlatDir(DirName); err != nil {
		return err
	}
	return d.Sync()
}

// writeFiles writes each file to the join directory atomically and durably. The draft of agent.toml
// gets the given mode and the group of agent.toml. The record of its settings is private, and all other
// files get 0644.
//
// The order matters for crash safety. The names are sorted, so the draft is written first, and
// readStage does not report stageJoining while the draft exists.
func (d *configDir) writeFiles(files map[string]string, mode uint32) error {
	group, err := d.groupOf(d.configName)
	if err != nil {
		return err
	}
	return d.inJoinDir(func(joinDir *safefs.Dir) error {
		for _, name := range slices.Sorted(maps.Keys(files)) {
			f := safefs.File{Name: name, Mode: 0o644, UID: os.Geteuid(), GID: os.Getegid(), Content: []byte(files[name])}
			switch name {
			case draftName:
				f.Mode = mode
				f.GID = group
			case config.AppliedName:
				f.Mode = config.AppliedMode
			}
			if err := joinDir.Replace(f); err != nil {
				return err
			}
			if err := joinDir.Sync(); err != nil {
				return err
			}
		}
		return nil
	})
}

// groupOf returns the group for a file that replaces name. A site may let that group read the file.
func (d *configDir) groupOf(name string) (int, error) {
	info, err := d.Stat(name)
	if info.Kind == safefs.Absent {
		return os.Getegid(), err
	}
	return info.GID, err
}

// commit atomically replaces agent.toml with the draft. It first hard-links the existing
// agent.toml, if any, into the join directory as a backup.
func (d *configDir) commit() error {
	return d.inJoinDir(func(joinDir *safefs.Dir) error {
		if err := safefs.IgnoreNotExist(d.LinkInto(d.configName, joinDir, backupName)); err != nil {
			return err
		}
		if err := joinDir.Sync(); err != nil { // the backup must be durable before the original is replaced
			return err
		}
		return d.moveDraft(joinDir)
	})
}

// moveDraft replaces agent.toml with the draft, and leaves the backup as it is.
func (d *configDir) moveDraft(joinDir *safefs.Dir) error {
	if err := joinDir.RenameInto(draftName, d.Dir, d.configName); err != nil {
		return err
	}
	if err := d.Sync(); err != nil {
		return err
	}
	return joinDir.Sync()
}

// finish marks the first join as complete by renaming the document, then removes the work files.
func (d *configDir) finish() error {
	return d.inJoinDir(func(joinDir *safefs.Dir) error {
		if err := joinDir.Rename(joiningDocumentName, documentName); err != nil {
			return err
		}
		if err := joinDir.Sync(); err != nil {
			return err
		}
		return removeWorkFiles(joinDir)
	})
}

// workFiles returns the names of the files that exist only while a join is changing the host.
func workFiles() []string {
	return []string{draftName, backupName, markerNoConfig, markerNoState, markerNoStateDir, markerNoCertificates}
}

// removeWorkFiles removes the draft, the backup of agent.toml and the rollback markers.
func removeWorkFiles(joinDir *safefs.Dir) error { return removeFiles(joinDir, workFiles()...) }

func removeFiles(dir *safefs.Dir, names ...string) error {
	for _, name := range names {
		if err := dir.Remove(name); err != nil {
			return err
		}
	}
	return nil
}

// rollBack undoes the file changes of a first join. It restores the original agent.toml, or removes
// agent.toml if the host had none, and then removes the join directory. It is safe to call again
// after an interruption.
func (d *configDir) rollBack() error {
	stage, _, err := d.readStage()
	if err != nil {
		return err
	}
	if stage == stageJoining {
		if err := d.inJoinDir(d.restore); err != nil {
			return err
		}
	}
	return d.removeJoinDir()
}

// restore puts back the agent.toml that [configDir.commit] replaced. It does nothing if agent.toml
// has not been replaced.
func (d *configDir) restore(joinDir *safefs.Dir) error {
	marker, err := joinDir.Stat(markerNoConfig)
	if err != nil {
		return err
	}
	if marker.Kind == safefs.Absent {
		err = joinDir.RenameInto(backupName, d.Dir, d.configName)
	} else {
		err = d.RenameInto(d.configName, joinDir, draftName)
	}
	if err := safefs.IgnoreNotExist(err); err != nil {
		return err
	}
	return d.Sync()
}
