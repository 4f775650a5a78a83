// SPDX-License-Identifier: Apache-2.0

package install

import (
	"encoding/pem"
	"fmt"
	"maps"
	"path"
	"slices"
	"strings"

	"funlab.casa/omen/install/generation"
	"funlab.casa/omen/install/internal/livedir"
	"funlab.casa/omen/install/keylime"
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
// files. It leaves a matching key and certificate wherever the files allow that.
func (u *liveUpdate) release(hs *hostState, dir *livedir.Dir, certificate string, foreign []foreignFile) error {
	belongs := func(name string) bool { return generation.CertificateOf(hs.config.Set.Name, name) == certificate }
	ownNames := lists.Filter(lists.Subtract(u.names(), u.needed...), belongs)
	var site, originals [][]byte
	for _, file := range foreign {
		site = append(site, file.content)
		ownNames = lists.Subtract(ownNames, file.name)
	}
	var restored, own [][]byte // the contents of ownNames after and before the update
	for _, file := range u.write {
		if belongs(file.Name) && !slices.Contains(u.needed, file.Name) {
			originals = append(originals, file.Content)
		}
		if slices.Contains(ownNames, file.Name) {
			restored = append(restored, file.Content)
		}
	}
	isSealed := false
	for _, file := range hs.liveFiles(hs.current) {
		if slices.Contains(ownNames, file.Name) {
			own = append(own, file.Content)
			isSealed = isSealed || dir.LinksInto(file.Name, DefaultRunDir)
		}
	}
	fitsOwn := !isSealed && formKeyPair(site, own) // a sealed key disappears with its generation
	switch {
	case certificate == "", formKeyPair(site, slices.Concat(site, restored)):
	case !fitsOwn && slices.ContainsFunc(site, isPEM) && formKeyPair(originals, originals):
		return keepReplaced(hs, foreign...)
	case !isSealed && len(ownNames) > 0:
		u.leave(ownNames...)
		hs.note("left %s in %s, because the site's file %s may need them", strings.Join(ownNames, ", "), hs.config.Set.Folder, foreign[0].name)
	}
	for _, file := range foreign {
		u.leave(file.name)
		hs.note("left %s, which omen-agent did not write", hs.livePath(file.name))
	}
	if certificate != "" { // a service that keeps its certificate does not start without its CA file
		u.leave(lists.Filter(u.remove, keylime.IsBundle)...)
	}
	return nil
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
