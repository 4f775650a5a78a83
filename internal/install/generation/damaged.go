// SPDX-License-Identifier: Apache-2.0

package generation

import (
	"errors"
	"log/slog"
	"slices"

	"golang.org/x/sys/unix"

	"funlab.casa/omen/internal/install/fileset"
	"funlab.casa/omen/internal/keypair"
	"funlab.casa/omen/internal/util/safefs"
)

// ErrDamaged means that an entry in the state directory differs from what omen-agent created. It is
// never returned for an I/O error.
var ErrDamaged = errors.New("damaged state")

// MoveDamagedAside renames the entries that would block every installation:
//
//   - A "current" entry that is not a symlink to a generation.
//   - A generation that is not a directory.
//   - A directory where a file is expected.
//
// records lists the state files that are stored next to the generations. The caller must hold the
// lock.
func (s Store) MoveDamagedAside(log *slog.Logger, records ...string) error {
	names, err := s.Dir.Names()
	if err != nil {
		return err
	}
	aside := safefs.AsideMover{Into: s.Dir, Log: log}
	for _, name := range names {
		_, isAccepted := acceptedPrefix.parse(name)
		_, isRefused := refusedPrefix.parse(name)
		switch {
		case name == CurrentName:
			err = s.moveCurrentAside(aside)
		case isAccepted || isRefused:
			err = s.moveGenerationAside(aside, name)
		case name == tempLinkName || slices.Contains(records, name):
			err = aside.MoveIf(s.Dir, name, safefs.Directory)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

func (s Store) moveCurrentAside(aside safefs.AsideMover) error {
	if _, err := s.Current(); !errors.Is(err, ErrDamaged) {
		return err
	}
	info, err := s.Dir.Stat(CurrentName)
	if err == nil && info.Kind == safefs.Directory {
		err = s.cleanRestoredCopy(CurrentName)
	}
	if err != nil {
		return err
	}
	return aside.Move(s.Dir, CurrentName)
}

// cleanRestoredCopy cleans up a copy of a generation, as left by a backup tool that followed symlinks. It
// removes two kinds of file:
//
//   - The plaintext of sealed keys, which must not stay on disk.
//   - Hard links to the generation's own files, as created by "cp -aL". The store refuses to read a
//     file that has several links.
func (s Store) cleanRestoredCopy(name string) error {
	dir, err := s.Dir.OpenSubdir(name)
	if err != nil {
		return err
	}
	defer dir.Close()
	files, err := readEach(dir, func(name string) (safefs.File, error) {
		file, err := dir.ReadHardLinked(name, keypair.MaxFile)
		if isUnusableFile(err) {
			return safefs.File{Name: name}, nil
		}
		return file, err
	})
	if err != nil {
		return err
	}
	for _, file := range append(files, safefs.File{Name: ManifestName}) {
		isPlaintextKey := len(file.Content) > 0 && fileset.IsSealed(files, file.Name)
		if !isPlaintextKey && !isHardLinked(dir, file.Name) {
			continue
		}
		if err := dir.Remove(file.Name); err != nil {
			return err
		}
	}
	return nil
}

// isHardLinked reports whether an entry is a regular file with more than one hard link.
func isHardLinked(dir *safefs.Dir, name string) bool {
	var stat unix.Stat_t
	err := unix.Fstatat(dir.FD(), name, &stat, unix.AT_SYMLINK_NOFOLLOW)
	return err == nil && stat.Mode&unix.S_IFMT == unix.S_IFREG && stat.Nlink > 1
}

// moveGenerationAside moves a generation aside if it is not a directory. Otherwise it moves aside
// any subdirectories of the generation.
func (s Store) moveGenerationAside(aside safefs.AsideMover, name string) error {
	info, err := s.Dir.Stat(name)
	if err != nil {
		return err
	}
	if info.Kind != safefs.Directory {
		return aside.Move(s.Dir, name)
	}
	dir, err := s.Dir.OpenSubdir(name)
	if err != nil {
		return err
	}
	defer dir.Close()
	entries, err := dir.Names()
	if err != nil {
		return err
	}
	aside.Prefix = name + "-"
	for _, entry := range entries {
		if err := aside.MoveIf(dir, entry, safefs.Directory); err != nil {
			return err
		}
	}
	return nil
}

// RelinkSealedKeys recreates the symlinks from a generation to its keys on the tmpfs. It repairs
// symlinks that are missing or were replaced, for example by regular files, but only if all other
// files are intact. It reports whether it recreated any symlink.
func (s Store) RelinkSealedKeys(number int, log *slog.Logger) (relinked bool, err error) {
	manifest, damage, err := s.Inspect(number)
	if err != nil || manifest == nil {
		return false, err
	}
	isLostKeyLink := func(d Damage) bool { return d.Lost() && manifest.Entry(d.File).Sealed }
	if slices.ContainsFunc(damage, func(d Damage) bool { return d.Lost() && !isLostKeyLink(d) }) {
		return false, nil // other files are lost too, so a renewal is needed anyway
	}
	for _, d := range damage {
		if !isLostKeyLink(d) {
			continue
		}
		if err := s.relink(number, d.File); err != nil {
			return relinked, err
		}
		relinked = true
		log.Warn("restored the symlink to a sealed key", "path", s.Dir.Path()+"/"+NameOf(number)+"/"+d.File)
	}
	return relinked, nil
}

func (s Store) relink(number int, name string) error {
	dir, err := s.Dir.OpenSubdir(NameOf(number))
	if err != nil {
		return err
	}
	defer dir.Close()
	if err := dir.Remove(name); err != nil {
		return err
	}
	if err := dir.Symlink(s.PlainPath(number, name), name); err != nil {
		return err
	}
	return dir.Sync()
}

// MakeEmpty creates an empty directory for a generation whose files are lost. Inspect then reports
// the generation as damaged, so that it is neither carried over nor rolled back to.
func (s Store) MakeEmpty(number int) error {
	dir, err := s.Dir.Mkdir(NameOf(number), dirMode, 0, 0)
	if err != nil {
		return err
	}
	defer dir.Close()
	return s.Dir.Sync()
}
