// SPDX-License-Identifier: Apache-2.0

package agent

import (
	"context"
	"crypto/x509"
	"encoding/json"
	"errors"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"

	"funlab.casa/omen/install"
	"funlab.casa/omen/internal/host/statedir"
	"funlab.casa/omen/internal/util/safefs"
	"funlab.casa/omen/issuer"
)

// followCAs asks each mount for its chain, which needs no token, and has the files of roots follow.
// The next look finds what has changed. It runs beside looks and renewals, so it leaves a.trust alone.
func (a *Agent) followCAs(ctx context.Context) error {
	seen := chains{}
	a.askChains(ctx, seen, func(string) bool { return true })
	if len(a.successions()) == 0 && !seen.announce() {
		return nil
	}
	return a.follow(seen)
}

// A follower changes the files of roots by what the mounts show.
type follower struct {
	agent *Agent
	seen  chains
	all   []*succession
}

// follow adds successors to the files of roots, and removes the roots that they have replaced. A
// file that cannot be written is a warning in the status, not an error.
func (a *Agent) follow(seen chains) error {
	var errs []error
	lockErr := a.update(func(*memory) { // only for its lock: a manual renewal may do the same
		all, err := a.readSuccessions()
		if err != nil {
			errs = append(errs, err)
			return
		}
		f := &follower{agent: a, seen: seen, all: all}
		for _, file := range a.rootFiles() { // the files are independent of each other
			errs = append(errs, f.followIn(file))
		}
	})
	return errors.Join(append(errs, lockErr)...)
}

// followIn stores a succession before it changes the file, so that the old root is known after a power cut.
func (f *follower) followIn(file rootFile) error {
	var before []*x509.Certificate
	if err := load(&before, file.path, file.parse, ""); err != nil {
		return err
	}
	announced := f.note(file, before)
	if err := f.save(); err != nil {
		return err
	}
	after := slices.Clone(before)
	for _, s := range announced {
		after = file.with(after, s)
	}
	for _, s := range f.of(file) {
		if f.replaced(file, s, after) {
			after = slices.DeleteFunc(after, s.signedByOld)
		}
	}
	f.warnOfIgnored(file, after)
	writeErr := file.write(before, after)
	f.conclude(file, announced, before, after, writeErr)
	return f.save()
}

func (f *follower) of(file rootFile) []*succession {
	return slices.DeleteFunc(slices.Clone(f.all), func(s *succession) bool { return s.File != file.path })
}

// note returns the successions that the mounts of a file announce now, and adds the new ones to all.
func (f *follower) note(file rootFile, cas []*x509.Certificate) (announced []*succession) {
	for _, mount := range file.mounts {
		for _, found := range issuer.Successors(f.seen[mount], rootsAmong(cas), f.agent.now()) {
			at := slices.IndexFunc(f.all, func(s *succession) bool {
				return s.File == file.path && s.Old.Equal(found.Old) && s.New.Equal(found.New)
			})
			if at < 0 {
				at = len(f.all)
				f.all = append(f.all, &succession{File: file.path, Mount: mount, Old: storedCA{found.Old}, New: storedCA{found.New}, Cross: storedCA{found.Cross}})
			}
			f.all[at].learn(f.seen[mount])
			announced = append(announced, f.all[at])
		}
	}
	return announced
}

// warnOfIgnored logs each root that a mount presents with a cross certificate from a pinned root,
// but that is not a valid successor.
func (f *follower) warnOfIgnored(file rootFile, pinned []*x509.Certificate) {
	for _, mount := range file.mounts {
		for _, root := range rootsAmong(f.seen[mount]) {
			crossSigned := slices.ContainsFunc(f.seen[mount], func(cross *x509.Certificate) bool {
				return issuer.Announces([]*x509.Certificate{root, cross}) &&
					slices.ContainsFunc(pinned, func(old *x509.Certificate) bool { return issuer.SignedBy(cross, old) })
			})
			if crossSigned && !slices.ContainsFunc(pinned, root.Equal) {
				f.agent.log.Warn("ignoring an announced root: no pinned root has signed it as its successor",
					"file", file.path, "mount", mount, "new", root.Subject.String(), "sha256", digestOf(root))
			}
		}
	}
}

// replaced reports that the old root can go: the new one issues, no mount shows anything that the old
// one has signed, and nothing on this host needs it. OpenBao's own certificate may, if ca_file is this file.
func (f *follower) replaced(file rootFile, s *succession, cas []*x509.Certificate) bool {
	mayUseOld := func(mount string) bool {
		chain, answered := f.seen[mount]
		return !answered || slices.ContainsFunc(chain, s.signedByOld)
	}
	return s.Ended.IsZero() && slices.ContainsFunc(cas, s.New.Equal) && s.leadsToNew(f.seen[s.Mount]) &&
		!slices.ContainsFunc(file.mounts, mayUseOld) && file.path != f.agent.config.OpenBao.CAFile && !f.agent.needsOld(s)
}

// needsOld reports that an installed certificate rests on the old root, or cannot be read.
func (a *Agent) needsOld(s *succession) bool {
	apart := &Agent{config: a.config, install: &install.Installer{Root: a.install.Root, StateDir: a.install.StateDir, Log: a.log}}
	return slices.ContainsFunc(apart.sets(), func(one set) bool {
		found := one.read()
		return found.unreadable() != nil || slices.ContainsFunc(found.Inspected, func(leaf install.Inspected) bool {
			return a.certificate(leaf.Name).Anchor == s.File && slices.ContainsFunc(leaf.Presented, s.restsOnOld)
		})
	})
}

// conclude notes and logs what became of the successions of a file, and forgets those that are over.
func (f *follower) conclude(file rootFile, announced []*succession, before, after []*x509.Certificate, failed error) {
	a := f.agent
	for _, s := range f.of(file) {
		f.tell(s, before, after, failed)
		if failed == nil && s.Ended.IsZero() && !slices.ContainsFunc(after, s.Old.Equal) {
			s.Ended = a.now()
		}
		_, answered := f.seen[s.Mount]
		withdrawn := answered && !slices.Contains(announced, s) && !slices.ContainsFunc(after, s.New.Equal)
		if withdrawn || !s.Ended.IsZero() && a.now().Sub(s.Ended) > crossLasts {
			f.all = slices.DeleteFunc(f.all, func(other *succession) bool { return other == s })
		}
	}
}

func (f *follower) tell(s *succession, before, after []*x509.Certificate, failed error) {
	changed := func(root storedCA) bool {
		return slices.ContainsFunc(before, root.Equal) != slices.ContainsFunc(after, root.Equal)
	}
	log, known := f.agent.log.With("file", s.File, "old", s.Old.Subject.String(), "new", s.New.Subject.String()), s.Failure != ""
	s.Failure = ""
	switch {
	case failed != nil:
		if s.Failure = failed.Error(); !known {
			f.agent.log.Warn(s.remark())
		}
	case changed(s.New):
		log.Info("a root has named a successor, which is trusted from now on", "sha256", digestOf(s.New.Certificate))
	case changed(s.Old):
		log.Info("a root has been replaced, and is not trusted any more")
	}
}

// save stores the successions if they have changed.
func (f *follower) save() error {
	path := filepath.Join(f.agent.tpm.StateDir, successionsName)
	if len(f.all) == 0 {
		return safefs.IgnoreAbsent(os.Remove(path))
	}
	text, err := json.MarshalIndent(f.all, "", "  ")
	if old, _ := safefs.ReadFile(path, statedir.MaxFileSize); err != nil || slices.Equal(old, text) { // one that cannot be read is replaced
		return err
	}
	return statedir.ReplaceDurably(path, safefs.File{Mode: 0o600, UID: os.Geteuid(), GID: os.Getegid(), Content: text})
}

// with returns the CAs of the file with a successor. The order stays, since some read only the first root.
func (file rootFile) with(cas []*x509.Certificate, s *succession) []*x509.Certificate {
	wanted := []*x509.Certificate{s.New.Certificate}
	for _, ca := range s.Below {
		if file.bundle && !s.restsOnOld(ca.Certificate) {
			wanted = append(wanted, ca.Certificate)
		}
	}
	return append(cas, slices.DeleteFunc(wanted, func(ca *x509.Certificate) bool { return slices.ContainsFunc(cas, ca.Equal) })...)
}

func (file rootFile) parse(text []byte) ([]*x509.Certificate, error) {
	if file.bundle {
		return parseBundle(text)
	}
	return issuer.ParseAnchors(text)
}

// storeFolders are the directories of the system trust store. Only the trust setting may add a root there.
var storeFolders = []string{
	"/etc/ssl/certs/", "/etc/pki/ca-trust/", "/etc/pki/trust/", "/usr/share/pki/", "/usr/share/ca-certificates/", "/usr/local/share/ca-certificates/",
}

// write replaces the file if its CAs change. It keeps owner and mode.
func (file rootFile) write(before, after []*x509.Certificate) error {
	text := issuer.EncodeCertificates(after)
	switch _, invalid := file.parse(text); {
	case slices.EqualFunc(before, after, (*x509.Certificate).Equal):
		return nil
	case invalid != nil:
		return errors.New("it would have too many certificates: remove those that are not in use")
	case slices.ContainsFunc(storeFolders, func(folder string) bool { return strings.HasPrefix(file.path, folder) }):
		return errors.New("it is part of the system's trust store")
	}
	info, err := os.Stat(file.path)
	if err != nil {
		return err
	}
	if err := RetireRoots(filepath.Dir(file.path), rootsAmong(without(before, after))); err != nil {
		return err
	}
	owner := info.Sys().(*syscall.Stat_t)
	return statedir.ReplaceDurably(file.path, safefs.File{Mode: uint32(info.Mode().Perm()), UID: int(owner.Uid), GID: int(owner.Gid), Content: text})
}
