// SPDX-License-Identifier: Apache-2.0

package join

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"time"

	"golang.org/x/sys/unix"

	"funlab.casa/omen/install/beneath"
	"funlab.casa/omen/install/remedy"
	"funlab.casa/omen/internal/joindoc"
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
	*beneath.Dir
	name   string       // of agent.toml
	parent *beneath.Dir // where this join made the folder; else nil
}

// openPlace opens the folder of agent.toml, made where it is missing.
func openPlace(path string) (*place, error) {
	folder, err := filepath.Abs(filepath.Dir(path))
	if err != nil {
		return nil, err
	}
	p := &place{name: filepath.Base(path)}
	if p.Dir, err = beneath.Open("/", folder); err == nil {
		return p, p.writable()
	}
	if !errors.Is(err, fs.ErrNotExist) {
		return nil, err
	}
	if p.parent, err = beneath.Open("/", filepath.Dir(folder)); err != nil {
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
		return remedy.Errorf("run the command as root", "%w", err)
	}
	return err
}

// folder is where the files are that agent.toml names.
func (p *place) folder() string { return p.Path() + "/" + Folder }

// close takes back a folder that was made for nothing.
func (p *place) close() {
	if p.parent != nil {
		_ = p.parent.RemoveIfEmpty(filepath.Base(p.Path())) // an empty folder is all that would be left
		_ = p.parent.Close()
	}
	_ = p.Close()
}

// lockPause is how long to wait before another join is asked about again.
const lockPause = 200 * time.Millisecond

// lock waits until no other join changes this host. It ends with the place.
func (p *place) lock(ctx context.Context, log *slog.Logger) error {
	for told := false; ; told = true {
		err := unix.Flock(p.FD(), unix.LOCK_EX|unix.LOCK_NB)
		if !errors.Is(err, unix.EWOULDBLOCK) {
			return err
		}
		if !told {
			log.Info("another omen-agent join is running on this host; waiting for it")
		}
		select {
		case <-ctx.Done():
			return fmt.Errorf("wait for another omen-agent join: %w", ctx.Err())
		case <-time.After(lockPause):
		}
	}
}

// A stage is how far a host has come.
type stage int

const (
	stranger stage = iota // nothing of a join is in force; leftovers of one may be there
	joining               // agent.toml is in its place, and the rest may not be done
	joined
)

// standing returns how far this host has come, and by which document.
func (p *place) standing() (reached stage, document []byte, err error) {
	name, reached := documentName, joined
	if !p.has(name) && !p.has(newName) && (p.has(beforeName) || p.has(noneName)) {
		name, reached = joiningName, joining
	}
	err = p.in(func(ours *beneath.Dir) error {
		file, err := ours.Read(name, joindoc.MaxSize)
		document = file.Content
		return err
	})
	if err != nil {
		return stranger, nil, beneath.IgnoreAbsent(err)
	}
	return reached, document, nil
}

// in opens our folder for some work.
func (p *place) in(work func(ours *beneath.Dir) error) error {
	ours, err := p.Sub(Folder)
	if err != nil {
		return err
	}
	defer ours.Close()
	return work(ours)
}

// has reports whether our folder has a file.
func (p *place) has(name string) bool {
	return p.in(func(ours *beneath.Dir) error {
		return unix.Fstatat(ours.FD(), name, new(unix.Stat_t), unix.AT_SYMLINK_NOFOLLOW)
	}) == nil
}

// reset makes our folder anew. A join that was killed early may have left one.
func (p *place) reset() error {
	if err := p.RemoveFlat(Folder); err != nil {
		return err
	}
	ours, err := p.Make(Folder, 0o755, os.Geteuid(), os.Getegid())
	if err != nil {
		return err
	}
	return errors.Join(ours.Close(), p.Sync())
}

// write puts files into our folder, each whole and synced. A new agent.toml gets mode. The sorted
// order writes it first, and a join is not in force while it is there.
func (p *place) write(files map[string]string, mode uint32) error {
	return p.in(func(ours *beneath.Dir) error {
		for _, name := range slices.Sorted(maps.Keys(files)) {
			f := beneath.File{Name: name, Mode: 0o644, UID: os.Geteuid(), GID: os.Getegid(), Content: []byte(files[name])}
			if name == newName {
				f.Mode = mode
			}
			if err := errors.Join(ours.Replace(f), ours.Sync()); err != nil {
				return err
			}
		}
		return nil
	})
}

// commit puts the new agent.toml in its place, in one step. The old one stays under another name.
func (p *place) commit() error {
	return p.in(func(ours *beneath.Dir) error {
		if err := beneath.IgnoreAbsent(p.LinkInto(p.name, ours, beforeName)); err != nil {
			return err
		}
		return errors.Join(ours.Sync(), ours.RenameInto(newName, p.Dir, p.name), p.Sync(), ours.Sync())
	})
}

// finish makes this a host that has joined.
func (p *place) finish() error {
	return p.in(func(ours *beneath.Dir) error {
		if err := errors.Join(ours.Rename(joiningName, documentName), ours.Sync()); err != nil {
			return err
		}
		return tidy(ours)
	})
}

// tidy removes the draft, and what was kept for the way back.
func tidy(ours *beneath.Dir) (err error) {
	for _, name := range []string{newName, beforeName, noneName, firstName, homelessName, bareName} {
		err = errors.Join(err, ours.Remove(name))
	}
	return err
}

// takeBack restores the same agent.toml, or none, and removes our folder. It can be killed and
// called again.
func (p *place) takeBack() error {
	stage, _, err := p.standing()
	if stage == joining {
		err = p.in(p.restore)
	}
	if err != nil {
		return err
	}
	return errors.Join(p.RemoveFlat(Folder), p.Sync())
}

// restore undoes commit, if that was done.
func (p *place) restore(ours *beneath.Dir) error {
	if p.has(noneName) {
		return errors.Join(beneath.IgnoreAbsent(p.RenameInto(p.name, ours, newName)), p.Sync())
	}
	return errors.Join(beneath.IgnoreAbsent(ours.RenameInto(beforeName, p.Dir, p.name)), p.Sync())
}
