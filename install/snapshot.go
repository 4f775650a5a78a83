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

	"funlab.casa/omen/internal/install/fileset"
	"funlab.casa/omen/internal/install/livedir"
	"funlab.casa/omen/internal/install/record"
	"funlab.casa/omen/internal/keylime"
	"funlab.casa/omen/internal/keypair"
	"funlab.casa/omen/internal/system/probe"
	"funlab.casa/omen/internal/util/safefs"
	"funlab.casa/omen/internal/util/x509util"
)

// snapshot is an in-memory copy of one generation.
type snapshot struct {
	number  int // record.None if the generation is not stored
	files   []safefs.File
	managed bool // whether omen-agent issued the files; false for original files

	// neighbours names the site's files among files. Keylime's live directory has them, but the site may change them.
	neighbours []string
	readErr    error // error from reading the generation's files, if any
}

// loadGeneration reads a generation from the store. If the generation does not exist, it returns a
// snapshot with the number record.None. No other function decides whether stored files are managed.
func (hs *hostState) loadGeneration(number int) (snapshot, error) {
	if number == record.None {
		return snapshot{number: record.None}, nil
	}
	files, err := hs.store.Read(number)
	if errors.Is(err, fs.ErrNotExist) {
		return snapshot{number: record.None}, nil
	}
	snap := snapshot{number: number, files: files, managed: number > 0 && number != hs.original.Generation(), readErr: err}
	if err == nil {
		snap.neighbours, snap.readErr = findNeighbours(hs, snap)
	}
	return snap, snap.readErr
}

// holds reports whether s has a file with this name and content. Empty content is unknown content.
func (s snapshot) holds(name string, content []byte) bool {
	file, _ := fileset.Find(s.files, name)
	return len(content) > 0 && bytes.Equal(file.Content, content)
}

// withNeighbours returns s with the site's files among its live files.
func (s snapshot) withNeighbours() snapshot {
	s.neighbours = nil
	return s
}

func (s snapshot) exists() bool { return s.number != record.None }

// hasManagedCert reports whether s contains the named certificate and was installed by omen-agent.
func (s snapshot) hasManagedCert(certificate string) bool {
	_, ok := fileset.Find(s.files, certificate+".crt")
	return ok && s.managed
}

// chain returns the named certificate and its intermediates. It returns ErrNotInstalled if the file
// is missing.
func (s snapshot) chain(certificate string) ([]*x509.Certificate, error) {
	file, ok := fileset.Find(s.files, certificate+".crt")
	if !ok {
		return nil, ErrNotInstalled
	}
	chain, err := keypair.ParseCertificates(file.Content)
	if err == nil && len(chain) == 0 {
		err = errors.New("the file contains no certificate")
	}
	return chain, err
}

// leaf returns the named certificate, or nil if it is missing or cannot be parsed.
func (s snapshot) leaf(certificate string) *x509.Certificate {
	if chain, err := s.chain(certificate); err == nil {
		return chain[0]
	}
	return nil
}

// keyPair returns the named certificate and its key. It returns ErrNotInstalled if either file is
// missing.
func (s snapshot) keyPair(certificate string) (*keypair.Pair, error) {
	pair, ok, err := fileset.Pair(s.files, certificate)
	if !ok {
		return nil, cmp.Or(err, ErrNotInstalled)
	}
	return pair, err
}

// bundle returns the PEM-encoded CAs that are used to verify servers.
func (s snapshot) bundle() []byte {
	ca, _ := fileset.Find(s.files, keylime.BundleFile)
	return ca.Content
}

// containsLeaf reports whether leaf appears in any of the snapshot's files.
func (s snapshot) containsLeaf(leaf *x509.Certificate) bool {
	for _, file := range s.files {
		for block, rest := pem.Decode(file.Content); block != nil; block, rest = pem.Decode(rest) {
			if bytes.Equal(block.Bytes, leaf.Raw) {
				return true
			}
		}
	}
	return false
}

// certificates describes the snapshot's leaf certificates. It skips all other files, because the
// original files can be of any kind.
func (s snapshot) certificates(log *slog.Logger) (certs []Certificate) {
	for _, file := range s.files {
		name, isCert := strings.CutSuffix(file.Name, ".crt")
		_, isExtraFormat := fileset.DerivedFrom(s.files, file.Name)
		if !isCert || isExtraFormat || file.Name == keylime.BundleFile || file.Name == keylime.ClientsBundleFile {
			continue
		}
		if chain, err := s.chain(name); err != nil {
			log.Warn("unreadable certificate", "file", file.Name, "error", err)
		} else {
			certs = append(certs, s.describeCertificate(name, chain[0]))
		}
	}
	return certs
}

func (s snapshot) describeCertificate(name string, leaf *x509.Certificate) Certificate {
	c := Certificate{
		Name: name, CommonName: leaf.Subject.CommonName, Serial: probe.Serial(leaf),
		NotBefore: leaf.NotBefore.UTC(), NotAfter: leaf.NotAfter.UTC(),
	}
	c.KeyPlace, c.Sealed = fileset.KeyLocation(s.files, name)
	key, _ := fileset.Find(s.files, name+".key")
	isStillSealed := c.KeyPlace == KeySealed && len(key.Content) == 0
	c.NotGiven = isStillSealed || x509util.IsThrowawaySerial(c.Serial) // a throwaway stands in for a key that is still sealed
	return c
}

// liveNames returns the names of the files that belong in the live directory, in the order in which
// they are replaced. The certificate comes last, so that a program that watches only the
// certificate finds the new key already in place.
func (s snapshot) liveNames() (names []string) {
	for _, file := range s.files {
		if fileset.IsLive(s.files, file.Name) && !slices.Contains(s.neighbours, file.Name) {
			names = append(names, file.Name)
		}
	}
	slices.SortStableFunc(names, func(a, b string) int { return fileset.InstallOrder(s.files, a) - fileset.InstallOrder(s.files, b) })
	return names
}

// obsoleteNames returns the names of the live files that exist in any of the other snapshots, but
// not in s.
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

// liveFiles returns the files of a generation as they appear in the live directory. Sealed keys are
// symlinks to the tmpfs, and original files have their original modes and owners.
func (hs *hostState) liveFiles(snap snapshot) (files []livedir.File) {
	acls := hs.store.SavedACLs()
	for _, name := range snap.liveNames() {
		file := livedir.File{Access: acls[name]}
		file.File, _ = fileset.Find(snap.files, name)
		if snap.number == hs.original.Generation() {
			file.File = hs.original.Folder.WithOriginalOwnership(file.File)
		}
		if fileset.IsSealed(snap.files, name) {
			file.Link = hs.store.PlainPath(snap.number, name)
		}
		files = append(files, file)
	}
	return files
}
