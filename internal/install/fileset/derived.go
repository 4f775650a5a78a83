// SPDX-License-Identifier: Apache-2.0

package fileset

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"

	"funlab.casa/omen/internal/install/record"
	"funlab.casa/omen/internal/keylime"
	"funlab.casa/omen/internal/keypair"
	"funlab.casa/omen/internal/util/safefs"
	"funlab.casa/omen/internal/util/x509util"
)

// Files configures the derived files of a non-Keylime certificate. Derived files hold the
// certificate or its key in formats other than NAME.crt, NAME.key and ca.crt.
//
// The fields from Certificate to PKCS12 are file names. An empty name omits that file.
type Files struct {
	Certificate string // file for the leaf, followed by the intermediates
	Key         string
	// Combined holds the key, the leaf and the intermediates, so that a single open(2) always reads
	// a matching pair.
	Combined      string
	Leaf          string
	Intermediates string
	CA            string // file for the intermediates, followed by the roots
	PKCS12        string // PKCS#12 file for the key, leaf and intermediates
	PasswordFile  string // absolute path of the file with the PKCS#12 password
	// Owner is the "user" or "user:group" that owns the files that contain the key. It defaults to
	// the service's user.
	Owner   string
	KeyMode uint32 // mode of the files that contain the key; 0 means 0600
	// Alone installs only the files named above in the live directory, and omits NAME.crt, NAME.key
	// and ca.crt.
	Alone bool
}

// FormsSuffix is the suffix of the index file that lists a certificate's derived files. After a key
// is unsealed, the index allows the files that contain the key to be regenerated without reading
// the configuration.
const FormsSuffix = ".forms"

// The kinds of derived file. These values are stored in the index.
const (
	kindChain         = "certificate"
	kindKey           = "key"
	kindCombined      = "combined"
	kindLeaf          = "leaf"
	kindIntermediates = "intermediates"
	kindCA            = "ca"
	kindPKCS12        = "pkcs12"
)

// derivedIndex is the content of NAME.forms, which lists the derived files of a certificate.
type derivedIndex struct {
	KeyMode uint32        `json:"key_mode"`
	Files   []derivedFile `json:"files"`
	Only    []string      `json:"only,omitempty"` // the only files to install in the live directory; empty means all
}

type derivedFile struct {
	Name         string `json:"name"`
	Kind         string `json:"kind"`
	PasswordFile string `json:"password_file,omitempty"`
}

func (index *derivedIndex) Check() error {
	if index.KeyMode&^0o640 != 0 || len(index.Files) > record.MaxEntries || len(index.Only) > record.MaxEntries {
		return errors.New("record has invalid output formats")
	}
	for _, file := range index.Files {
		if !record.IsFileName(file.Name) {
			return fmt.Errorf("record has an invalid output file %q", file.Name)
		}
	}
	return nil
}

// containsKey reports whether the file contains the private key, and so needs the same protection.
func (f derivedFile) containsKey() bool {
	return f.Kind == kindKey || f.Kind == kindCombined || f.Kind == kindPKCS12
}

// Make generates the derived files and their index for the given key, chain and CA bundle. Files
// that contain the key get the key's owner and mode.
func (f Files) Make(root string, key safefs.File, chain, ca []byte) ([]safefs.File, error) {
	name := strings.TrimSuffix(key.Name, ".key")
	index := f.index(name, key.Mode)
	derived, err := deriveFiles(root, index.Files, key, chain, ca)
	if err != nil {
		return nil, err
	}
	data, err := json.Marshal(index)
	return append(derived, PublicFile(name+FormsSuffix, data)), err
}

// deriveFiles generates the given derived files, and skips those that would be empty. At the first
// error it stops and returns the files generated so far.
func deriveFiles(root string, specs []derivedFile, key safefs.File, chain, ca []byte) (files []safefs.File, err error) {
	for _, spec := range specs {
		content, err := spec.render(root, key.Content, chain, ca)
		if err != nil {
			return files, fmt.Errorf("%s: %w", spec.Name, err)
		}
		if len(content) == 0 {
			continue
		}
		file := PublicFile(spec.Name, content)
		if spec.containsKey() {
			file.Mode = key.Mode
			file.UID = key.UID
			file.GID = key.GID
		}
		files = append(files, file)
	}
	return files, nil
}

// index lists the configured derived files. It omits NAME.crt, NAME.key and ca.crt, which every
// certificate set contains anyway.
func (f Files) index(name string, mode uint32) derivedIndex {
	index := derivedIndex{KeyMode: mode}
	for _, spec := range []derivedFile{
		{Name: f.Certificate, Kind: kindChain}, {Name: f.Key, Kind: kindKey}, {Name: f.Combined, Kind: kindCombined},
		{Name: f.Leaf, Kind: kindLeaf}, {Name: f.Intermediates, Kind: kindIntermediates}, {Name: f.CA, Kind: kindCA},
		{Name: f.PKCS12, Kind: kindPKCS12, PasswordFile: f.PasswordFile},
	} {
		if f.Alone && spec.Name != "" {
			index.Only = append(index.Only, spec.Name)
		}
		if spec.Name != "" && spec.Name != name+".crt" && spec.Name != name+".key" && spec.Name != keylime.BundleFile {
			index.Files = append(index.Files, spec)
		}
	}
	return index
}

// readDerivedIndex returns the index of a certificate's derived files. It returns an empty index if
// the file is missing or corrupt.
func readDerivedIndex(files []safefs.File, name string) (index derivedIndex) {
	file, ok := Find(files, name+FormsSuffix)
	if !ok {
		return derivedIndex{}
	}
	if err := record.Decode(file.Content, &index); err != nil {
		return derivedIndex{}
	}
	return index
}

// IsLive reports whether the named file is installed in the live directory, where services read it.
// The other files of the certificate set are used only by the agent.
func IsLive(files []safefs.File, name string) bool {
	if strings.HasSuffix(name, SealedSuffix) || strings.HasSuffix(name, FormsSuffix) {
		return false
	}
	for _, f := range files {
		certificate, isIndex := strings.CutSuffix(f.Name, FormsSuffix)
		if !isIndex {
			continue
		}
		if index := readDerivedIndex(files, certificate); len(index.Only) > 0 {
			return slices.Contains(index.Only, name)
		}
	}
	return true
}

// DerivedFrom returns the name of the certificate from which the named file is derived. found is
// false if the file is not a derived file.
func DerivedFrom(files []safefs.File, name string) (certificate string, found bool) {
	certificate, _, found = findDerived(files, name)
	return certificate, found
}

// findDerived returns the index entry of the named file, and the certificate it is derived from.
func findDerived(files []safefs.File, name string) (certificate string, spec derivedFile, found bool) {
	for _, f := range files {
		certificate, isIndex := strings.CutSuffix(f.Name, FormsSuffix)
		if !isIndex {
			continue
		}
		for _, candidate := range readDerivedIndex(files, certificate).Files {
			if candidate.Name == name {
				return certificate, candidate, true
			}
		}
	}
	return "", derivedFile{}, false
}

// render returns the content of the derived file. The result is empty if there is nothing to write,
// as for the intermediates of a chain that has only a leaf.
func (f derivedFile) render(root string, key, chain, ca []byte) ([]byte, error) {
	certificates, err := keypair.ParseCertificates(chain)
	if err != nil {
		return nil, err
	}
	if len(certificates) == 0 {
		return nil, errors.New("no certificate")
	}
	switch f.Kind {
	case kindChain:
		return chain, nil
	case kindKey:
		return key, nil
	case kindCombined:
		return slices.Concat(key, chain), nil
	case kindLeaf:
		return x509util.EncodeCertificates(certificates[:1]), nil
	case kindIntermediates:
		return x509util.EncodeCertificates(certificates[1:]), nil
	case kindCA:
		return ca, nil
	case kindPKCS12:
		return encodePKCS12(root, f.PasswordFile, key, certificates)
	}
	return nil, fmt.Errorf("unknown output format %q", f.Kind)
}

// WithoutDerived returns a copy of the certificate set without the derived files and their indexes,
// so that they can be regenerated or dropped.
func WithoutDerived(files []safefs.File) []safefs.File {
	return slices.DeleteFunc(slices.Clone(files), func(f safefs.File) bool {
		_, _, isDerived := findDerived(files, f.Name)
		return isDerived || strings.HasSuffix(f.Name, FormsSuffix)
	})
}

// DerivedKeyFilesMatch reports whether every derived file that should contain the named
// certificate's key is present and contains that key.
func DerivedKeyFilesMatch(root string, files []safefs.File, name string) bool {
	key, _ := Find(files, name+".key")
	key.Name = name + ".key"
	want, err := DeriveKeyFiles(root, files, key)
	return err == nil && !slices.ContainsFunc(want, func(f safefs.File) bool { return FileDiffers(files, want, f.Name) })
}

// DeriveKeyFiles regenerates the derived files that contain key. On error, it also returns the
// files that it generated before the error.
func DeriveKeyFiles(root string, files []safefs.File, key safefs.File) ([]safefs.File, error) {
	name := strings.TrimSuffix(key.Name, ".key")
	chain, _ := Find(files, name+".crt")
	keySpecs := slices.DeleteFunc(readDerivedIndex(files, name).Files, func(f derivedFile) bool { return !f.containsKey() })
	return deriveFiles(root, keySpecs, key, chain.Content, nil)
}

// ModeOfKey returns the file mode of the named certificate's plaintext key.
func ModeOfKey(files []safefs.File, name string) uint32 {
	return cmp.Or(readDerivedIndex(files, name).KeyMode, KeyMode)
}

// InstallOrder returns the sort key that determines in which order a certificate set's files are
// renamed into place. Files that contain both key and certificate come first, then CA files, then
// the key, and the certificate last.
func InstallOrder(files []safefs.File, name string) int {
	_, f, _ := findDerived(files, name)
	switch kind := f.Kind; {
	case kind == kindCombined || kind == kindPKCS12:
		return 0
	case kind == kindKey || strings.HasSuffix(name, ".key"):
		return 2
	case kind == kindChain || kind == kindLeaf || (kind == "" && strings.HasSuffix(name, ".crt") && !keylime.IsBundle(name)):
		return 3
	}
	return 1
}
