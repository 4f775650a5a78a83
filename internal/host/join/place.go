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

	"funlab.casa/omen/internal/shared/joindoc"
	"funlab.casa/omen/internal/util/errhint"
	"funlab.casa/omen/internal/util/safefs"
)

// Folder is what join makes beside agent.toml, with the CAs that this names.
const Folder = joindoc.Folder

// Names in the folder. While a host joins, the file of the document has another name, and
// beside it is what the host goes back to.
const (
	documentName         = joindoc.File
	joiningName          = joindoc.JoiningFile
	draftName            = "agent.toml"  // until it is in its place
	backupName           = "before.toml" // the agent.toml that was there
	markerNoConfig       = "none"        // says that there was none
	markerNoState        = "first"       // says that an agent had kept nothing on this host
	markerNoStateDir     = "homeless"    // says that it had no folder for that either
	markerNoCertificates = "bare"        // says that no certificate was installed
)

// maxFileSize bounds an agent.toml, as config does.
const maxFileSize = 256 << 10

// A configDir is where agent.toml is: /etc/omen-agent.
type configDir struct {
	*safefs.Dir
	configName string      // of agent.toml
	parent     *safefs.Dir // where this join made the folder; else nil
	log        *slog.Logger
	heldLock   *os.File // the lock file, while this join holds the lock
}

// openConfigDir opens the folder of agent.toml, made where it is missing.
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
	if d.Dir, err = d.parent.Make(filepath.Base(dirPath), 0o755, os.Geteuid(), os.Getegid()); err != nil {
		return nil, errors.Join(withRootHint(err), d.parent.Close())
	}
	return d, nil
}

// checkWritable refuses a read-only folder before OpenBao is asked.
func (d *configDir) checkWritable() error {
	if err := unix.Faccessat(d.FD(), ".", unix.W_OK, 0); err != nil {
		return errors.Join(withRootHint(&fs.PathError{Op: "write in", Path: d.Path(), Err: err}), d.Close())
	}
	return nil
}

// withRootHint adds a hint to a missing permission.
func withRootHint(err error) error {
	if errors.Is(err, fs.ErrPermission) && os.Geteuid() != 0 {
		return errhint.Errorf("run the command as root", "%w", err)
	}
	return err
}

// joinDirPath is where the files are that agent.toml names.
func (d *configDir) joinDirPath() string { return d.Path() + "/" + Folder }

// close releases the lock, and removes the directory if this join created it and left it empty.
func (d *configDir) close() {
	d.unlock()
	if d.parent != nil {
		_ = d.parent.RemoveIfEmpty(filepath.Base(d.Path())) // an empty folder is all that would be left
		_ = d.parent.Close()
	}
	_ = d.Close()
}

// A stage is how far a host has come.
type stage int

const (
	stageNotJoined stage = iota // nothing of a join is in force; leftovers of one may be there
	stageJoining                // agent.toml is in its place, and the rest may not be done
	stageJoined
)

// readStage returns the stage that this host has reached, and the join document that it used.
func (d *configDir) readStage() (stage, []byte, error) {
	files, err := d.listJoinDir()
	if err != nil {
		return stageNotJoined, nil, err
	}
	name, currentStage := documentName, stageJoined
	if !files[documentName] && !files[draftName] && (files[backupName] || files[markerNoConfig]) {
		name, currentStage = joiningName, stageJoining
	}
	if !files[name] {
		return stageNotJoined, nil, nil
	}
	var document safefs.File
	err = d.inJoinDir(func(joinDir *safefs.Dir) (err error) {
		document, err = joinDir.Read(name, joindoc.MaxSize)
		return err
	})
	if err != nil { // without the lock, another join may have renamed the file since it was listed
		return stageNotJoined, nil, safefs.IgnoreAbsent(err)
	}
	return currentStage, document.Content, nil
}

// inJoinDir opens our folder for some work.
func (d *configDir) inJoinDir(fn func(joinDir *safefs.Dir) error) error {
	joinDir, err := d.Sub(Folder)
	if err != nil {
		return err
	}
	defer joinDir.Close()
	return fn(joinDir)
}

// listJoinDir returns the set of names in the join directory. It is empty if the directory does not exist.
func (d *configDir) listJoinDir() (map[string]bool, error) {
	files := map[string]bool{}
	err := d.inJoinDir(func(joinDir *safefs.Dir) error {
		names, err := joinDir.Names()
		for _, name := range names {
			files[name] = true
		}
		return err
	})
	return files, safefs.IgnoreAbsent(err)
}

// resetJoinDir creates an empty join directory, in place of any that an earlier join left.
func (d *configDir) resetJoinDir() error {
	if err := d.removeJoinDir(); err != nil {
		return err
	}
	joinDir, err := d.Make(Folder, 0o755, os.Geteuid(), os.Getegid())
	if err != nil {
		return err
	}
	defer joinDir.Close()
	return d.Sync()
}

// removeJoinDir removes the join directory. A backup of agent.toml in it is preserved.
func (d *configDir) removeJoinDir() error {
	if err := d.preserveBackup(); err != nil {
		return err
	}
	// The documents go first, so that a partly removed directory never looks like a join in progress.
	err := d.inJoinDir(func(joinDir *safefs.Dir) error { return removeFiles(joinDir, joiningName, documentName) })
	if err != nil {
		return safefs.IgnoreAbsent(err)
	}
	if err := d.RemoveFlat(Folder); err != nil {
		return err
	}
	return d.Sync()
}

// writeFiles puts files into our folder, each whole and synced. A new agent.toml gets mode. The sorted
// order writes it first, and a join is not in force while it is there.
func (d *configDir) writeFiles(files map[string]string, mode uint32) error {
	return d.inJoinDir(func(joinDir *safefs.Dir) error {
		for _, name := range slices.Sorted(maps.Keys(files)) {
			f := safefs.File{Name: name, Mode: 0o644, UID: os.Geteuid(), GID: os.Getegid(), Content: []byte(files[name])}
			if name == draftName {
				f.Mode = mode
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

// commit puts the new agent.toml in its place, in one step. The old one stays under another name.
func (d *configDir) commit() error {
	return d.inJoinDir(func(joinDir *safefs.Dir) error {
		if err := safefs.IgnoreAbsent(d.LinkInto(d.configName, joinDir, backupName)); err != nil {
			return err
		}
		if err := joinDir.Sync(); err != nil { // the backup must be durable before the original is replaced
			return err
		}
		if err := joinDir.RenameInto(draftName, d.Dir, d.configName); err != nil {
			return err
		}
		if err := d.Sync(); err != nil {
			return err
		}
		return joinDir.Sync()
	})
}

// finish makes this a host that has joined.
func (d *configDir) finish() error {
	return d.inJoinDir(func(joinDir *safefs.Dir) error {
		if err := joinDir.Rename(joiningName, documentName); err != nil {
			return err
		}
		if err := joinDir.Sync(); err != nil {
			return err
		}
		return removeWorkFiles(joinDir)
	})
}

// workFiles returns the files that exist only while a join is changing the host.
func workFiles() []string {
	return []string{draftName, backupName, markerNoConfig, markerNoState, markerNoStateDir, markerNoCertificates}
}

// removeWorkFiles removes the draft, the backup of agent.toml and the markers for a rollback.
func removeWorkFiles(joinDir *safefs.Dir) error { return removeFiles(joinDir, workFiles()...) }

func removeFiles(dir *safefs.Dir, names ...string) error {
	for _, name := range names {
		if err := dir.Remove(name); err != nil {
			return err
		}
	}
	return nil
}

// rollBack rolls back the files of a first join: it restores the original agent.toml, or its absence,
// and removes the join directory. If it is interrupted, it can be called again.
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

// restore undoes commit. It does nothing if commit has not replaced agent.toml.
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
	if err := safefs.IgnoreAbsent(err); err != nil {
		return err
	}
	return d.Sync()
}
