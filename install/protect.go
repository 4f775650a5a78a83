// SPDX-License-Identifier: Apache-2.0

package install

import (
	"encoding/pem"
	"fmt"
	"maps"
	"path"
	"slices"
	"strings"

	"funlab.casa/omen/internal/install/generation"
	"funlab.casa/omen/internal/install/livedir"
	"funlab.casa/omen/internal/keylime"
	"funlab.casa/omen/internal/util/lists"
	"funlab.casa/omen/internal/util/safefs"
	"funlab.casa/omen/internal/util/sitefile"
)

// A name is not proof. omen-agent overwrites or deletes an entry of the live directory only if a stored
// generation has its content. Otherwise it leaves the entry, or keeps a copy if it needs the name.

// A liveUpdate lists the changes to a live directory.
type liveUpdate struct {
	write  []livedir.File
	remove []string
	needed []string // the names that omen-agent must have, whatever they hold
	// isRollback is true if the update returns to the state before a change. Foreign files were
	// part of that state, so they stay even if they do not match.
	isRollback bool
}

func (u *liveUpdate) names() []string {
	names := slices.Clone(u.remove)
	for _, file := range u.write {
		names = append(names, file.Name)
	}
	return names
}

// leave takes names out of the update.
func (u *liveUpdate) leave(names ...string) {
	u.write = slices.DeleteFunc(u.write, func(file livedir.File) bool { return slices.Contains(names, file.Name) })
	u.remove = lists.Subtract(u.remove, names...)
}

// protect makes an update safe for the site's files. It copies the foreign files that the update must
// replace, and takes the others out of the update. likely is as for findForeign.
func (u *liveUpdate) protect(hs *hostState, dir *livedir.Dir, likely ...snapshot) error {
	foreign, err := findForeign(hs, dir, u.names(), likely...)
	if err != nil {
		return err
	}
	byCertificate := map[string][]foreignFile{}
	for _, file := range foreign {
		switch {
		case slices.Contains(u.needed, file.name):
			if err := keepReplaced(hs, file); err != nil {
				return err
			}
		case u.isRollback:
			u.leave(file.name)
		default:
			certificate := generation.CertificateOf(hs.config.Set.Name, file.name)
			byCertificate[certificate] = append(byCertificate[certificate], file)
		}
	}
	for _, certificate := range slices.Sorted(maps.Keys(byCertificate)) {
		if err := u.release(hs, dir, certificate, byCertificate[certificate]); err != nil {
			return err
		}
	}
	return nil
}

// release decides about a certificate that omen-agent gives up, and of which the site has replaced some
// files. It leaves a matching key and certificate wherever the files allow that. certificate is empty for
// files that belong to no certificate, such as the CA file.
func (u *liveUpdate) release(hs *hostState, dir *livedir.Dir, certificate string, foreign []foreignFile) error {
	if certificate == "" {
		u.leaveForeign(hs, foreign)
		return nil
	}
	files := u.releasedFiles(hs, dir, certificate, foreign)
	action := files.chooseAction()
	if action == restoreAllOriginals {
		return keepReplaced(hs, foreign...)
	}
	if action == leaveAllFiles {
		u.leave(files.ownNames...)
		hs.note("left %s in %s, because the site's file %s may need them", strings.Join(files.ownNames, ", "), hs.config.Set.Folder, foreign[0].name)
	}
	u.leaveForeign(hs, foreign)
	u.leave(lists.Filter(u.remove, keylime.IsBundle)...) // a service that keeps its certificate does not start without its CA file
	return nil
}

func (u *liveUpdate) leaveForeign(hs *hostState, foreign []foreignFile) {
	for _, file := range foreign {
		u.leave(file.name)
		hs.note("left %s, which omen-agent did not write", hs.livePath(file.name))
	}
}

// releasedFiles describes the files of one certificate that omen-agent gives up.
type releasedFiles struct {
	ownNames []string // the files that the site has not replaced
	isSealed bool     // whether one of ownNames is a TPM-sealed key, which disappears with its generation

	site      [][]byte // the contents of the files that the site has replaced
	own       [][]byte // the contents of ownNames before the update
	restored  [][]byte // the contents of ownNames after the update
	originals [][]byte // all contents that the update would write, also in place of the site's files
}

func (u *liveUpdate) releasedFiles(hs *hostState, dir *livedir.Dir, certificate string, foreign []foreignFile) releasedFiles {
	names := lists.Filter(lists.Subtract(u.names(), u.needed...), func(name string) bool {
		return generation.CertificateOf(hs.config.Set.Name, name) == certificate
	})
	files := releasedFiles{ownNames: names}
	for _, file := range foreign {
		files.site = append(files.site, file.content)
		files.ownNames = lists.Subtract(files.ownNames, file.name)
	}
	for _, file := range u.write {
		if slices.Contains(names, file.Name) {
			files.originals = append(files.originals, file.Content)
		}
		if slices.Contains(files.ownNames, file.Name) {
			files.restored = append(files.restored, file.Content)
		}
	}
	for _, file := range hs.liveFiles(hs.current) {
		if slices.Contains(files.ownNames, file.Name) {
			files.own = append(files.own, file.Content)
			files.isSealed = files.isSealed || dir.LinksInto(file.Name, DefaultRunDir)
		}
	}
	return files
}

// A releaseAction says which files of a released certificate stay in the live directory.
type releaseAction int

const (
	leaveSiteFiles      releaseAction = iota // the update restores or removes only omen-agent's files
	leaveAllFiles                            // the update changes none of the certificate's files
	restoreAllOriginals                      // the update also replaces the site's files, and keeps copies
)

// chooseAction returns the first action that leaves a matching key and certificate. If there is no such
// action, it leaves as many files as it can.
func (f releasedFiles) chooseAction() releaseAction {
	canLeaveOwn := len(f.ownNames) > 0 && !f.isSealed
	isKnownFormat := slices.ContainsFunc(f.site, isPEM) // a file in another format may match without omen-agent knowing
	switch {
	case formKeyPair(f.site, f.site), formKeyPair(f.site, f.restored):
		return leaveSiteFiles
	case canLeaveOwn && formKeyPair(f.site, f.own):
		return leaveAllFiles
	case isKnownFormat && formKeyPair(f.originals, f.originals):
		return restoreAllOriginals
	case canLeaveOwn:
		return leaveAllFiles
	default:
		return leaveSiteFiles
	}
}

func isPEM(content []byte) bool {
	block, _ := pem.Decode(content)
	return block != nil
}

// formKeyPair reports whether a file in a and a file in b hold a certificate and its key.
func formKeyPair(a, b [][]byte) bool {
	for _, first := range a {
		for _, second := range b {
			if isKeyPair(first, second) || isKeyPair(second, first) {
				return true
			}
		}
	}
	return false
}

// keepReplaced copies foreign files that are about to be replaced.
func keepReplaced(hs *hostState, files ...foreignFile) error {
	for _, file := range files {
		if file.content == nil {
			hs.note("replacing %s without a copy, because it is too large, has several hard links, or is not a regular file", hs.livePath(file.name))
			continue
		}
		copyPath, err := keepCopy(hs, file.name, file.content)
		if err != nil {
			return err
		}
		hs.note("replacing %s, which omen-agent did not write. Its copy is %s", hs.livePath(file.name), copyPath)
	}
	return nil
}

// keepOriginals copies original files that cannot return to their names.
func keepOriginals(hs *hostState, files ...safefs.File) error {
	for _, file := range files {
		copyPath, err := keepCopy(hs, file.Name, file.Content)
		if err != nil {
			return err
		}
		hs.note("did not restore the %s from before omen-agent. Its copy is %s", hs.livePath(file.Name), copyPath)
	}
	return nil
}

func keepCopy(hs *hostState, name string, content []byte) (string, error) {
	state, err := safefs.Open(hs.config.Root, hs.config.StateDir)
	if err != nil {
		return "", err
	}
	defer state.Close()
	copyPath, err := sitefile.Keep(state, hs.config.Set.Name+"."+name, content)
	if err != nil {
		return "", fmt.Errorf("keep a copy of %s: %w", hs.livePath(name), err)
	}
	return copyPath, nil
}

func (hs *hostState) livePath(name string) string { return path.Join(hs.config.Set.Folder, name) }

// note tells the operator what happens to a file of the site.
func (hs *hostState) note(format string, args ...any) {
	text := fmt.Sprintf(format, args...)
	hs.config.Log.Warn(text)
	hs.notes.Add(text)
}
