// SPDX-License-Identifier: Apache-2.0

package install

import (
	"bytes"
	"cmp"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"io/fs"
	"log/slog"
	"slices"
	"strings"

	"funlab.casa/omen/install/fileset"
	"funlab.casa/omen/install/internal/livedir"
	"funlab.casa/omen/install/keylime"
	"funlab.casa/omen/install/keypair"
	"funlab.casa/omen/install/probe"
	"funlab.casa/omen/install/record"
	"funlab.casa/omen/internal/util/safefs"
)

// snapshot is one generation, in memory.
type snapshot struct {
	number  int // record.None if it is not stored
	files   []safefs.File
	managed bool // it was issued to this host; false for the original, and for no generation

	readErr error // why it has no files: see loadLastVerified
}

// loadGeneration reads a generation; one that is gone counts as none. Only load decides whether stored files
// are ours.
func (hs *hostState) loadGeneration(number int) (snapshot, error) {
	if number == record.None {
		return snapshot{number: record.None}, nil
	}
	files, err := hs.store.Read(number)
	if errors.Is(err, fs.ErrNotExist) {
		return snapshot{number: record.None}, nil
	}
	return snapshot{number: number, files: files, managed: number > 0 && number != hs.original.ByHand(), readErr: err}, err
}

func (s snapshot) exists() bool { return s.number != record.None }

// hasIssued reports whether s has a certificate of that name from us.
func (s snapshot) hasIssued(certificate string) bool {
	_, ok := fileset.Find(s.files, certificate+".crt")
	return ok && s.managed
}

// chain returns a certificate with its intermediates. A missing file is ErrNotInstalled.
func (s snapshot) chain(certificate string) ([]*x509.Certificate, error) {
	file, ok := fileset.Find(s.files, certificate+".crt")
	if !ok {
		return nil, ErrNotInstalled
	}
	chain, err := keypair.ParseCertificates(file.Content)
	if err == nil && len(chain) == 0 {
		err = errors.New("no certificate in it")
	}
	return chain, err
}

// leaf returns a certificate, or nil if it is missing or unreadable.
func (s snapshot) leaf(certificate string) *x509.Certificate {
	if chain, err := s.chain(certificate); err == nil {
		return chain[0]
	}
	return nil
}

// pair returns a certificate with its key. A missing file is ErrNotInstalled.
func (s snapshot) pair(certificate string) (*keypair.Pair, error) {
	pair, ok, err := fileset.Pair(s.files, certificate)
	if !ok {
		return nil, cmp.Or(err, ErrNotInstalled)
	}
	return pair, err
}

// bundle returns the CAs by which servers are verified.
func (s snapshot) bundle() []byte {
	ca, _ := fileset.Find(s.files, keylime.BundleFile)
	return ca.Content
}

// contains reports whether a certificate is in any of the files.
func (s snapshot) contains(leaf *x509.Certificate) bool {
	for _, file := range s.files {
		for block, rest := pem.Decode(file.Content); block != nil; block, rest = pem.Decode(rest) {
			if bytes.Equal(block.Bytes, leaf.Raw) {
				return true
			}
		}
	}
	return false
}

// certificates describes the leaves. It skips other files: the original may hold anything.
func (s snapshot) certificates(log *slog.Logger) (certs []Certificate) {
	for _, file := range s.files {
		name, isCert := strings.CutSuffix(file.Name, ".crt")
		_, isExtraFormat := fileset.FormOf(s.files, file.Name)
		if !isCert || isExtraFormat || file.Name == keylime.BundleFile || file.Name == keylime.ClientsBundleFile {
			continue
		}
		if chain, err := s.chain(name); err != nil {
			log.Warn("unreadable certificate", "file", file.Name, "error", err)
		} else {
			certs = append(certs, s.describe(name, chain[0]))
		}
	}
	return certs
}

func (s snapshot) describe(name string, leaf *x509.Certificate) Certificate {
	c := Certificate{
		Name: name, CommonName: leaf.Subject.CommonName, Serial: probe.Serial(leaf),
		NotBefore: leaf.NotBefore.UTC(), NotAfter: leaf.NotAfter.UTC(),
	}
	c.KeyPlace, c.Sealed = fileset.KeyPlace(s.files, name)
	key, _ := fileset.Find(s.files, name+".key")
	c.NotGiven = c.KeyPlace == KeySealed && len(key.Content) == 0
	return c
}

// liveNames lists the files that services read, in the order in which they are replaced: a program
// that watches only the certificate finds the new key already there.
func (s snapshot) liveNames() (names []string) {
	for _, file := range s.files {
		if fileset.IsLaid(s.files, file.Name) {
			names = append(names, file.Name)
		}
	}
	slices.SortStableFunc(names, func(a, b string) int { return fileset.Rank(s.files, a) - fileset.Rank(s.files, b) })
	return names
}

// obsoleteNames lists the files that services read of other generations, and not of s.
func (s snapshot) obsoleteNames(others ...snapshot) (names []string) {
	present := s.liveNames()
	for _, other := range others {
		for _, name := range other.liveNames() {
			if !slices.Contains(present, name) && !slices.Contains(names, name) {
				names = append(names, name)
			}
		}
	}
	return names
}

// liveFiles returns a generation as the real folder holds it.
func (hs *hostState) liveFiles(snap snapshot) (files []livedir.File) {
	acls := hs.store.Access()
	for _, name := range snap.liveNames() {
		file := livedir.File{Access: acls[name]}
		if file.File, _ = fileset.Find(snap.files, name); snap.number == hs.original.ByHand() {
			file.File = hs.original.Folder.AsFound(file.File)
		}
		if fileset.IsSealed(snap.files, name) {
			file.Link = hs.store.PlainPath(snap.number, name)
		}
		files = append(files, file)
	}
	return files
}
