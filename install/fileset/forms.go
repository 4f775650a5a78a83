// SPDX-License-Identifier: Apache-2.0

package fileset

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"

	"funlab.casa/omen/install/keylime"
	"funlab.casa/omen/install/keypair"
	"funlab.casa/omen/install/record"
	"funlab.casa/omen/internal/util/safefs"
)

// Files says in which further forms, each under a name of its own, a general set has its
// certificate, beside NAME.crt, NAME.key and ca.crt; "" is none.
type Files struct {
	Certificate   string // leaf, then intermediates
	Key           string
	Combined      string // key, leaf, intermediates: one open reads one pair
	Leaf          string
	Intermediates string
	CA            string // intermediates, then roots
	PKCS12        string // key, leaf and intermediates
	PasswordFile  string // of the PKCS#12 file, absolute
	Owner         string // "user" or "user:group" of all that hold the key; "" is the program's user
	KeyMode       uint32 // of all that hold the key; 0 is 0600
	Alone         bool   // the folder has these files only, and not NAME.crt, NAME.key and ca.crt
}

// FormsSuffix marks the record of a set's forms: what is written again when a sealed
// key comes back, with nothing at hand but the set.
const FormsSuffix = ".forms"

// Kinds of forms.
const (
	kindChain         = "certificate"
	kindKey           = "key"
	kindCombined      = "combined"
	kindLeaf          = "leaf"
	kindIntermediates = "intermediates"
	kindCA            = "ca"
	kindPKCS12        = "pkcs12"
)

// derivedIndex is the record.
type derivedIndex struct {
	KeyMode uint32        `json:"key_mode"`
	Files   []derivedFile `json:"files"`
	Only    []string      `json:"only,omitempty"` // the files that services find in the folder; none: all
}

type derivedFile struct {
	Name         string `json:"name"`
	Kind         string `json:"kind"`
	PasswordFile string `json:"password_file,omitempty"`
}

func (index *derivedIndex) Check() error {
	if index.KeyMode&^0o640 != 0 || len(index.Files) > record.MaxEntries || len(index.Only) > record.MaxEntries {
		return errors.New("record has invalid forms")
	}
	for _, file := range index.Files {
		if !record.IsFileName(file.Name) {
			return fmt.Errorf("record has an invalid form %q", file.Name)
		}
	}
	return nil
}

// containsKey reports whether the form is as secret as the key.
func (f derivedFile) containsKey() bool {
	return f.Kind == kindKey || f.Kind == kindCombined || f.Kind == kindPKCS12
}

// Make makes the forms of the pair whose key this is, and their record, with the key's rights.
func (f Files) Make(root string, key safefs.File, chain, ca []byte) ([]safefs.File, error) {
	name := strings.TrimSuffix(key.Name, ".key")
	index := f.index(name, key.Mode)
	derived, err := deriveFiles(root, index.Files, key, chain, ca)
	if err != nil {
		return nil, err
	}
	data, err := json.Marshal(index)
	return append(derived, Public(name+FormsSuffix, data)), err
}

// deriveFiles makes forms up to the first one that fails.
func deriveFiles(root string, specs []derivedFile, key safefs.File, chain, ca []byte) (files []safefs.File, err error) {
	for _, spec := range specs {
		content, err := spec.render(root, key.Content, chain, ca)
		if err != nil {
			return files, fmt.Errorf("%s: %w", spec.Name, err)
		}
		if len(content) == 0 {
			continue
		}
		file := Public(spec.Name, content)
		if spec.containsKey() {
			file.Mode, file.UID, file.GID = key.Mode, key.UID, key.GID
		}
		files = append(files, file)
	}
	return files, nil
}

// index lists the forms. It leaves out the names that every set has.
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

// readDerivedIndex reads the record of a certificate's forms. A missing or damaged one is empty.
func readDerivedIndex(files []safefs.File, name string) (index derivedIndex) {
	if file, ok := Find(files, name+FormsSuffix); !ok || record.Decode(file.Content, &index) != nil {
		return derivedIndex{}
	}
	return index
}

// IsLaid reports that services find a file of a set in its folder. The others are for us alone.
func IsLaid(files []safefs.File, name string) bool {
	if strings.HasSuffix(name, SealedSuffix) || strings.HasSuffix(name, FormsSuffix) {
		return false
	}
	for _, f := range files {
		certificate, isIndex := strings.CutSuffix(f.Name, FormsSuffix)
		if index := readDerivedIndex(files, certificate); isIndex && len(index.Only) > 0 {
			return slices.Contains(index.Only, name)
		}
	}
	return true
}

// FormOf finds the certificate that a file of a set is a form of.
func FormOf(files []safefs.File, name string) (certificate string, found bool) {
	certificate, _, found = findDerived(files, name)
	return certificate, found
}

// findDerived finds the form that a file of a set is, and whose.
func findDerived(files []safefs.File, name string) (certificate string, spec derivedFile, found bool) {
	for _, f := range files {
		certificate, isIndex := strings.CutSuffix(f.Name, FormsSuffix)
		for _, candidate := range readDerivedIndex(files, certificate).Files {
			if isIndex && candidate.Name == name {
				return certificate, candidate, true
			}
		}
	}
	return "", derivedFile{}, false
}

// render is what a form of a pair has in it; nothing where there is nothing.
func (f derivedFile) render(root string, key, chain, ca []byte) ([]byte, error) {
	certificates, err := keypair.ParseCertificates(chain)
	if err == nil && len(certificates) == 0 {
		err = errors.New("no certificate")
	}
	if err != nil {
		return nil, err
	}
	switch f.Kind {
	case kindChain:
		return chain, nil
	case kindKey:
		return key, nil
	case kindCombined:
		return slices.Concat(key, chain), nil
	case kindLeaf:
		return keypair.EncodeCertificates(certificates[:1]), nil
	case kindIntermediates:
		return keypair.EncodeCertificates(certificates[1:]), nil
	case kindCA:
		return ca, nil
	case kindPKCS12:
		return encodePKCS12(root, f.PasswordFile, key, certificates)
	}
	return nil, fmt.Errorf("unknown form %q", f.Kind)
}

// WithoutForms leaves out the forms: they are made anew, or not wanted any more.
func WithoutForms(files []safefs.File) []safefs.File {
	return slices.DeleteFunc(slices.Clone(files), func(f safefs.File) bool {
		_, _, isDerived := findDerived(files, f.Name)
		return isDerived || strings.HasSuffix(f.Name, FormsSuffix)
	})
}

// FormsFit reports that the forms that hold a certificate's key are there, and hold it.
func FormsFit(root string, files []safefs.File, name string) bool {
	key, _ := Find(files, name+".key")
	key.Name = name + ".key"
	want, err := KeyForms(root, files, key)
	return err == nil && !slices.ContainsFunc(want, func(f safefs.File) bool { return OtherFile(files, want, f.Name) })
}

// KeyForms are the forms that hold the key of a set, as far as they can be made.
func KeyForms(root string, files []safefs.File, key safefs.File) ([]safefs.File, error) {
	name := strings.TrimSuffix(key.Name, ".key")
	chain, _ := Find(files, name+".crt")
	keySpecs := slices.DeleteFunc(readDerivedIndex(files, name).Files, func(f derivedFile) bool { return !f.containsKey() })
	return deriveFiles(root, keySpecs, key, chain.Content, nil)
}

// ModeOfKey is the mode of a certificate's plain key.
func ModeOfKey(files []safefs.File, name string) uint32 {
	return cmp.Or(readDerivedIndex(files, name).KeyMode, KeyMode)
}

// Rank says in which order the files of a set take their places: first what holds a whole
// pair, then CAs, then the key, and the certificate last.
func Rank(files []safefs.File, name string) int {
	_, f, _ := findDerived(files, name)
	switch kind := f.Kind; {
	case kind == kindCombined || kind == kindPKCS12:
		return 0
	case kind == kindKey || strings.HasSuffix(name, ".key"):
		return 2
	case kind == kindChain || kind == kindLeaf || kind == "" && strings.HasSuffix(name, ".crt") && !keylime.IsBundle(name):
		return 3
	}
	return 1
}
