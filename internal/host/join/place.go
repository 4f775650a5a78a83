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
	documentName = joindoc.File
	joiningName  = joindoc.JoiningFile
	newName      = "agent.toml"  // until it is in its place
	beforeName   = "before.toml" // the agent.toml that was there
	noneName     = "none"        // says that there was none
	firstName    = "first"       // says that an agent had kept nothing on this host
	homelessName = "homeless"    // says that it had no folder for that either
	bareName     = "bare"        // says that no certificate was installed
)

// maxText bounds an agent.toml, as config does.
const maxText = 256 << 10

// A place is where agent.toml is: /etc/omen-agent.
type place struct {
	*safefs.Dir
	name   string      // of agent.toml
	parent *safefs.Dir // where this join made the folder; else nil
	log    *slog.Logger
	held   *os.File // the lock file, while this join holds the lock
}

// openPlace opens the folder of agent.toml, made where it is missing.
func openPlace(path string, log *slog.Logger) (*place, error) {
	folder, err := filepath.Abs(filepath.Dir(path))
	if err != nil {
		return nil, err
	}
	p := &place{name: filepath.Base(path), log: log}
	if p.Dir, err = safefs.Open("/", folder); err == nil {
		return p, p.writable()
	}
	if !errors.Is(err, fs.ErrNotExist) {
		return nil, err
	}
	if p.parent, err = safefs.Open("/", filepath.Dir(folder)); err != nil {
		return nil, err
	}
	if p.Dir, err = p.parent.Make(filepath.Base(folder), 0o755, os.Geteuid(), os.Getegid()); err != nil {
		return nil, errors.Join(asRoot(err), p.parent.Close())
	}
	return p, nil
}

// writable refuses a read-only folder before OpenBao is asked.
func (p *place) writable() error {
	if err := unix.Faccessat(p.FD(), ".", unix.W_OK, 0); err != nil {
		return errors.Join(asRoot(&fs.PathError{Op: "write in", Path: p.Path(), Err: err}), p.Close())
	}
	return nil
}

// asRoot adds a hint to a missing permission.
func asRoot(err error) error {
	if errors.Is(err, fs.ErrPermission) && os.Geteuid() != 0 {
		return errhint.Errorf("run the command as root", "%w", err)
	}
	return err
}

// folder is where the files are that agent.toml names.
func (p *place) folder() string { return p.Path() + "/" + Folder }

// close releases the lock, and removes the directory if this join created it and left it empty.
func (p *place) close() {
	p.unlock()
	if p.parent != nil {
		_ = p.parent.RemoveIfEmpty(filepath.Base(p.Path())) // an empty folder is all that would be left
		_ = p.parent.Close()
	}
	_ = p.Close()
}

// A stage is how far a host has come.
type stage int

const (
	stranger stage = iota // nothing of a join is in force; leftovers of one may be there
	joining               // agent.toml is in its place, and the rest may not be done
	joined
)

// standing returns the stage that this host has reached, and the join document that it used.
func (p *place) standing() (stage, []byte, error) {
	files, err := p.files()
	if err != nil {
		return stranger, nil, err
	}
	name, reached := documentName, joined
	if !files[documentName] && !files[newName] && (files[beforeName] || files[noneName]) {
		name, reached = joiningName, joining
	}
	if !files[name] {
		return stranger, nil, nil
	}
	var document safefs.File
	err = p.in(func(ours *safefs.Dir) (err error) {
		document, err = ours.Read(name, joindoc.MaxSize)
		return err
	})
	if err != nil { // without the lock, another join may have renamed the file since it was listed
		return stranger, nil, safefs.IgnoreAbsent(err)
	}
	return reached, document.Content, nil
}

// in opens our folder for some work.
func (p *place) in(work func(ours *safefs.Dir) error) error {
	ours, err := p.Sub(Folder)
	if err != nil {
		return err
	}
	defer ours.Close()
	return work(ours)
}

// files returns the set of names in the join directory. It is empty if the directory does not exist.
func (p *place) files() (map[string]bool, error) {
	files := map[string]bool{}
	err := p.in(func(ours *safefs.Dir) error {
		names, err := ours.Names()
		for _, name := range names {
			files[name] = true
		}
		return err
	})
	return files, safefs.IgnoreAbsent(err)
}

// reset creates an empty join directory, in place of any that an earlier join left.
func (p *place) reset() error {
	if err := p.discard(); err != nil {
		return err
	}
	ours, err := p.Make(Folder, 0o755, os.Geteuid(), os.Getegid())
	if err != nil {
		return err
	}
	defer ours.Close()
	return p.Sync()
}

// discard removes the join directory. A backup of agent.toml in it is preserved.
func (p *place) discard() error {
	if err := p.preserveBackup(); err != nil {
		return err
	}
	// The documents go first, so that a partly removed directory never looks like a join in progress.
	err := p.in(func(ours *safefs.Dir) error { return removeFiles(ours, joiningName, documentName) })
	if err != nil {
		return safefs.IgnoreAbsent(err)
	}
	if err := p.RemoveFlat(Folder); err != nil {
		return err
	}
	return p.Sync()
}

// write puts files into our folder, each whole and synced. A new agent.toml gets mode. The sorted
// order writes it first, and a join is not in force while it is there.
func (p *place) write(files map[string]string, mode uint32) error {
	return p.in(func(ours *safefs.Dir) error {
		for _, name := range slices.Sorted(maps.Keys(files)) {
			f := safefs.File{Name: name, Mode: 0o644, UID: os.Geteuid(), GID: os.Getegid(), Content: []byte(files[name])}
			if name == newName {
				f.Mode = mode
			}
			if err := ours.Replace(f); err != nil {
				return err
			}
			if err := ours.Sync(); err != nil {
				return err
			}
		}
		return nil
	})
}

// commit puts the new agent.toml in its place, in one step. The old one stays under another name.
func (p *place) commit() error {
	return p.in(func(ours *safefs.Dir) error {
		if err := safefs.IgnoreAbsent(p.LinkInto(p.name, ours, beforeName)); err != nil {
			return err
		}
		if err := ours.Sync(); err != nil { // the backup must be durable before the original is replaced
			return err
		}
		if err := ours.RenameInto(newName, p.Dir, p.name); err != nil {
			return err
		}
		if err := p.Sync(); err != nil {
			return err
		}
		return ours.Sync()
	})
}

// finish makes this a host that has joined.
func (p *place) finish() error {
	return p.in(func(ours *safefs.Dir) error {
		if err := ours.Rename(joiningName, documentName); err != nil {
			return err
		}
		if err := ours.Sync(); err != nil {
			return err
		}
		return tidy(ours)
	})
}

// workFiles returns the files that exist only while a join is changing the host.
func workFiles() []string {
	return []string{newName, beforeName, noneName, firstName, homelessName, bareName}
}

// tidy removes the draft, the backup of agent.toml and the markers for a rollback.
func tidy(ours *safefs.Dir) error { return removeFiles(ours, workFiles()...) }

func removeFiles(dir *safefs.Dir, names ...string) error {
	for _, name := range names {
		if err := dir.Remove(name); err != nil {
			return err
		}
	}
	return nil
}

// takeBack rolls back the files of a first join: it restores the original agent.toml, or its absence,
// and removes the join directory. If it is interrupted, it can be called again.
func (p *place) takeBack() error {
	stage, _, err := p.standing()
	if err != nil {
		return err
	}
	if stage == joining {
		if err := p.in(p.restore); err != nil {
			return err
		}
	}
	return p.discard()
}

// restore undoes commit. It does nothing if commit has not replaced agent.toml.
func (p *place) restore(ours *safefs.Dir) error {
	marker, err := ours.Stat(noneName)
	if err != nil {
		return err
	}
	if marker.Kind == safefs.Absent {
		err = ours.RenameInto(beforeName, p.Dir, p.name)
	} else {
		err = p.RenameInto(p.name, ours, newName)
	}
	if err := safefs.IgnoreAbsent(err); err != nil {
		return err
	}
	return p.Sync()
}
