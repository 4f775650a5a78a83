// SPDX-License-Identifier: Apache-2.0

package agent

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"io/fs"
	"maps"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strings"

	"funlab.casa/omen/attest/report"
	"funlab.casa/omen/install/service"
	"funlab.casa/omen/internal/host/bao"
	"funlab.casa/omen/internal/host/config"
	"funlab.casa/omen/internal/host/rundir"
	"funlab.casa/omen/internal/util/errhint"
	"funlab.casa/omen/internal/util/safefs"
)

// unfinished is the name of a file while it is written. No secret and no key begins with a dot.
const unfinished = ".new"

// A secretNote says how far the files of a secret have come since the boot. It is in memory beside
// their folder, for root alone, so that another process can go on where one was killed.
type secretNote struct {
	Sealed  string         `json:"sealed,omitempty"`  // see sealedDigest
	Writing bool           `json:"writing,omitempty"` // the files may be of two values
	Untold  service.Moment `json:"untold,omitempty"`  // when they changed, until the service is told
	Begun   service.Moment `json:"begun,omitempty"`   // the change for which a reload command was started
	Gone    bool           `json:"gone,omitempty"`    // the sealed copy could not be removed, and must not be used

	// AccessOnly means that Untold is about a new owner or mode, which concerns only a failed service.
	AccessOnly bool `json:"access_only,omitempty"`
}

func noteName(secret string) string { return "." + secret + ".json" }

// note returns the note of a secret. A damaged note counts as absent; an unreadable one is an error.
func (a *Agent) note(secret string) (note secretNote, exists bool, err error) {
	var found *secretNote
	err = readJSON(filepath.Join(a.root(), config.SecretsFolder, noteName(secret)), &found)
	if isUnreadable(err) {
		return secretNote{}, false, err
	}
	if found == nil {
		return secretNote{}, false, nil
	}
	return *found, true, nil
}

// changeNote changes the note of a secret, under the lock.
func (a *Agent) changeNote(secret string, change func(*secretNote)) error {
	old, exists, err := a.note(secret)
	if err != nil {
		return err
	}
	note := old
	change(&note)
	if exists && note == old {
		return nil
	}
	text, err := json.Marshal(note)
	if err != nil {
		return err
	}
	return rundir.WriteSecret(a.root(), path.Join(config.SecretsFolder, noteName(secret)), os.Geteuid(), os.Getegid(), text)
}

// withSecretsLock calls do while no other process or goroutine changes secrets. Who also needs the
// TPM opens that first.
func (a *Agent) withSecretsLock(ctx context.Context, do func() error) error {
	return a.withLock(ctx, "secrets.lock", do)
}

// openSecrets opens the folder of all secrets, and makes it if it is missing.
func (a *Agent) openSecrets() (*safefs.Dir, error) {
	above := path.Dir(config.SecretsFolder)
	dir, err := rundir.Open(a.root(), above)
	if err != nil {
		return nil, err
	}
	defer dir.Close()
	err = rundir.Look(a.root(), config.SecretsFolder, true)
	if errors.Is(err, rundir.ErrNotMemory) {
		return nil, errhint.Errorf("mount a tmpfs on "+above+": secrets are never written to a disk", "%s is %w", config.SecretsFolder, rundir.ErrNotMemory)
	}
	if err != nil {
		return nil, err
	}
	return rundir.Open(a.root(), config.SecretsFolder)
}

// openSecret opens the folder of a secret. It is root's, and the owner's group may list it.
func (a *Agent) openSecret(h heldSecret) (*safefs.Dir, error) {
	const mode = 0o751
	all, err := a.openSecrets()
	if err != nil {
		return nil, err
	}
	defer all.Close()
	_, noted, err := a.note(h.Name)
	if err != nil {
		return nil, err
	}
	if !noted { // by the note, a removal finds the folder
		if err := a.changeNote(h.Name, func(n *secretNote) { n.Writing = true }); err != nil {
			return nil, err
		}
	}
	dir, err := all.Make(h.Name, mode, os.Geteuid(), h.gid)
	if !errors.Is(err, fs.ErrExist) {
		return dir, err
	}
	if dir, err = all.Sub(h.Name); err != nil {
		return nil, err
	}
	if err := dir.Chown(mode, os.Geteuid(), h.gid); err != nil {
		return nil, errors.Join(err, dir.Close())
	}
	return dir, nil
}

// writeSecret makes the files of a secret equal to its value. If any content changes and tell is
// set, the service has to be told. A new owner or mode is a reason to start a failed service.
func (a *Agent) writeSecret(h heldSecret, sealed string, tell bool) error {
	dir, err := a.openSecret(h)
	if err != nil {
		return err
	}
	defer dir.Close()
	write, remove, changed, err := compareFiles(dir, h)
	if err == nil && changed {
		err = a.changeNote(h.Name, func(n *secretNote) { n.Writing = true })
	}
	if err != nil {
		return err
	}
	replace := func(f safefs.File) error { return dir.ReplaceBy(dir, unfinished, f) }
	if err := each(write, replace); err != nil {
		return err
	}
	if err := each(remove, dir.Remove); err != nil {
		return err
	}
	if changed {
		a.log.Info("secret written", "secret", h.Name, "folder", h.Folder())
	}
	return a.changeNote(h.Name, func(n *secretNote) {
		notifies := tell && h.Service.Action != config.NoAct
		switch {
		case notifies && n.Writing:
			n.Untold = service.Now()
			n.AccessOnly = false
		case notifies && len(write) > 0 && n.Untold == 0 && h.Service.Unit != "":
			n.Untold = service.Now()
			n.AccessOnly = true
		}
		n.Sealed, n.Writing, n.Gone = sealed, false, false
	})
}

// compareFiles returns the files to write and to remove, and whether a reader will find other
// content. A file is also replaced for its owner or mode: who had it open before sees no later value.
func compareFiles(dir *safefs.Dir, h heldSecret) (write []safefs.File, remove []string, changed bool, err error) {
	values := h.values.Reveal()
	for _, key := range slices.Sorted(maps.Keys(values)) {
		want := safefs.File{Name: key, Mode: h.Mode(), UID: h.uid, GID: h.gid, Content: []byte(values[key])}
		old, err := dir.Read(key, bao.MaxValues)
		other := err != nil || !bytes.Equal(old.Content, want.Content)
		if changed = changed || other; other || old.Mode != want.Mode || old.UID != want.UID || old.GID != want.GID {
			write = append(write, want)
		}
	}
	remove, err = dir.Names()
	remove = slices.DeleteFunc(remove, func(name string) bool { _, wanted := values[name]; return wanted })
	return write, remove, changed || len(remove) > 0, err
}

// keysOf returns the names of a secret's files. If they cannot be listed, the secret counts as not
// delivered.
func (a *Agent) keysOf(s *config.Secret) []string {
	names, _ := namesIn(filepath.Join(a.root(), s.Folder()))
	return slices.DeleteFunc(names, func(name string) bool { return name == unfinished })
}

// namesIn lists a directory. A directory that does not exist is empty.
func namesIn(dir string) (names []string, err error) {
	entries, err := os.ReadDir(dir)
	for _, entry := range entries {
		names = append(names, entry.Name())
	}
	return names, safefs.IgnoreAbsent(err)
}

// mayExist reports whether a file exists or cannot be examined.
func mayExist(path string) bool {
	_, err := os.Lstat(path)
	return !errors.Is(err, fs.ErrNotExist)
}

// awaitsUnsealing reports whether a secret has a sealed copy while its files are missing or half
// written. It returns true if it cannot tell, so that the attempt to unseal reports the error.
func (a *Agent) awaitsUnsealing(s config.Secret) bool {
	if !mayExist(a.copyPath(s.Name)) {
		return false
	}
	note, exists, _ := a.note(s.Name)
	return !note.Gone && (!exists || note.Writing || len(a.keysOf(&s)) == 0)
}

// mayHaveSecret reports whether this host has a sealed copy or files of a secret, or cannot tell.
func (a *Agent) mayHaveSecret(name string) bool {
	return mayExist(a.copyPath(name)) || mayExist(filepath.Join(a.root(), config.SecretsFolder, noteName(name)))
}

// keptSecrets returns the secrets that have a sealed copy or a note. Other names in the folder are
// not ours: a host without secrets may have a certificate that is named "secrets".
func (a *Agent) keptSecrets() ([]string, error) {
	names, copiesErr := namesIn(a.copyPath(""))
	files, notesErr := namesIn(filepath.Join(a.root(), config.SecretsFolder))
	for _, file := range files {
		if name := strings.TrimSuffix(file[1:], ".json"); file == noteName(name) {
			names = appendNew(names, name)
		}
	}
	names = slices.DeleteFunc(names, func(name string) bool { return !report.ValidName(name) })
	return names, errors.Join(copiesErr, notesErr)
}

// removeExcept removes all secrets but these, under the lock. With the last one the folders go.
func (a *Agent) removeExcept(keep []config.Secret) error {
	names, err := a.keptSecrets()
	for _, name := range names { // every secret that can be removed is removed, also after an error
		if !hasSecret(keep, name) {
			removeErr := a.removeSecret(name)
			err = errors.Join(err, removeErr)
		}
	}
	if err != nil || len(keep) > 0 {
		return err
	}
	_ = os.Remove(filepath.Join(a.root(), config.SecretsFolder)) // only if it is empty
	return os.RemoveAll(a.copyPath(""))
}

func hasSecret(all []config.Secret, name string) bool {
	return slices.ContainsFunc(all, func(s config.Secret) bool { return s.Name == name })
}

// removeSecret removes the sealed copy and the files of a secret. The caller holds the lock. The files
// are removed even if the copy cannot be, as on a read-only disk; the note then blocks the copy.
func (a *Agent) removeSecret(name string) error {
	if !a.mayHaveSecret(name) {
		return nil
	}
	copyErr := a.removeCopy(name)
	all, err := safefs.Open(a.root(), config.SecretsFolder)
	if errors.Is(err, fs.ErrNotExist) {
		return copyErr
	}
	if err != nil {
		return errors.Join(copyErr, err)
	}
	defer all.Close()
	filesErr := all.RemoveFlat(name)
	if copyErr != nil || filesErr != nil {
		noteErr := a.changeNote(name, func(n *secretNote) { *n = secretNote{Gone: true} })
		return errors.Join(copyErr, filesErr, noteErr)
	}
	a.log.Info("secret removed", "secret", name)
	return all.Remove(noteName(name))
}
