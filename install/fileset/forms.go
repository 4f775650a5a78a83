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
	formChain         = "certificate"
	formKey           = "key"
	formCombined      = "combined"
	formLeaf          = "leaf"
	formIntermediates = "intermediates"
	formCA            = "ca"
	formPKCS12        = "pkcs12"
)

// forms is the record.
type forms struct {
	KeyMode uint32   `json:"key_mode"`
	Files   []form   `json:"files"`
	Only    []string `json:"only,omitempty"` // the files that services find in the folder; none: all
}

type form struct {
	Name         string `json:"name"`
	Kind         string `json:"kind"`
	PasswordFile string `json:"password_file,omitempty"`
}

func (f *forms) Check() error {
	if f.KeyMode&^0o640 != 0 || len(f.Files) > record.MaxEntries || len(f.Only) > record.MaxEntries {
		return errors.New("record has invalid forms")
	}
	for _, one := range f.Files {
		if !record.IsFileName(one.Name) {
			return fmt.Errorf("record has an invalid form %q", one.Name)
		}
	}
	return nil
}

// holdsKey reports whether the form is as secret as the key.
func (f form) holdsKey() bool {
	return f.Kind == formKey || f.Kind == formCombined || f.Kind == formPKCS12
}

// Make makes the forms of the pair whose key this is, and their record, with the key's rights.
func (f Files) Make(root string, key safefs.File, chain, ca []byte) ([]safefs.File, error) {
	name := strings.TrimSuffix(key.Name, ".key")
	all := f.record(name, key.Mode)
	made, err := makeForms(root, all.Files, key, chain, ca)
	if err != nil {
		return nil, err
	}
	text, err := json.Marshal(all)
	return append(made, Public(name+FormsSuffix, text)), err
}

// makeForms makes forms up to the first one that fails.
func makeForms(root string, all []form, key safefs.File, chain, ca []byte) (made []safefs.File, err error) {
	for _, one := range all {
		content, err := one.content(root, key.Content, chain, ca)
		if err != nil {
			return made, fmt.Errorf("%s: %w", one.Name, err)
		}
		if len(content) == 0 {
			continue
		}
		form := Public(one.Name, content)
		if one.holdsKey() {
			form.Mode, form.UID, form.GID = key.Mode, key.UID, key.GID
		}
		made = append(made, form)
	}
	return made, nil
}

// record lists the forms. It leaves out the names that every set has.
func (f Files) record(name string, mode uint32) forms {
	all := forms{KeyMode: mode}
	for _, one := range []form{
		{Name: f.Certificate, Kind: formChain}, {Name: f.Key, Kind: formKey}, {Name: f.Combined, Kind: formCombined},
		{Name: f.Leaf, Kind: formLeaf}, {Name: f.Intermediates, Kind: formIntermediates}, {Name: f.CA, Kind: formCA},
		{Name: f.PKCS12, Kind: formPKCS12, PasswordFile: f.PasswordFile},
	} {
		if f.Alone && one.Name != "" {
			all.Only = append(all.Only, one.Name)
		}
		if one.Name != "" && one.Name != name+".crt" && one.Name != name+".key" && one.Name != keylime.BundleFile {
			all.Files = append(all.Files, one)
		}
	}
	return all
}

// formsOf reads the record of a certificate's forms. A missing or damaged one is empty.
func formsOf(files []safefs.File, name string) (all forms) {
	if text, there := Find(files, name+FormsSuffix); !there || record.Decode(text.Content, &all) != nil {
		return forms{}
	}
	return all
}

// IsLaid reports that services find a file of a set in its folder. The others are for us alone.
func IsLaid(files []safefs.File, name string) bool {
	if strings.HasSuffix(name, SealedSuffix) || strings.HasSuffix(name, FormsSuffix) {
		return false
	}
	for _, f := range files {
		certificate, isRecord := strings.CutSuffix(f.Name, FormsSuffix)
		if all := formsOf(files, certificate); isRecord && len(all.Only) > 0 {
			return slices.Contains(all.Only, name)
		}
	}
	return true
}

// FormOf finds the certificate that a file of a set is a form of.
func FormOf(files []safefs.File, name string) (certificate string, found bool) {
	certificate, _, found = formIn(files, name)
	return certificate, found
}

// formIn finds the form that a file of a set is, and whose.
func formIn(files []safefs.File, name string) (certificate string, kind form, found bool) {
	for _, f := range files {
		certificate, isRecord := strings.CutSuffix(f.Name, FormsSuffix)
		for _, one := range formsOf(files, certificate).Files {
			if isRecord && one.Name == name {
				return certificate, one, true
			}
		}
	}
	return "", form{}, false
}

// content is what a form of a pair has in it; nothing where there is nothing.
func (f form) content(root string, key, chain, ca []byte) ([]byte, error) {
	certificates, err := keypair.ParseCertificates(chain)
	if err == nil && len(certificates) == 0 {
		err = errors.New("no certificate")
	}
	if err != nil {
		return nil, err
	}
	switch f.Kind {
	case formChain:
		return chain, nil
	case formKey:
		return key, nil
	case formCombined:
		return slices.Concat(key, chain), nil
	case formLeaf:
		return keypair.EncodeCertificates(certificates[:1]), nil
	case formIntermediates:
		return keypair.EncodeCertificates(certificates[1:]), nil
	case formCA:
		return ca, nil
	case formPKCS12:
		return pkcs12File(root, f.PasswordFile, key, certificates)
	}
	return nil, fmt.Errorf("unknown form %q", f.Kind)
}

// WithoutForms leaves out the forms: they are made anew, or not wanted any more.
func WithoutForms(before []safefs.File) []safefs.File {
	return slices.DeleteFunc(slices.Clone(before), func(old safefs.File) bool {
		_, _, isForm := formIn(before, old.Name)
		return isForm || strings.HasSuffix(old.Name, FormsSuffix)
	})
}

// FormsFit reports that the forms that hold a certificate's key are there, and hold it.
func FormsFit(root string, files []safefs.File, name string) bool {
	key, _ := Find(files, name+".key")
	key.Name = name + ".key"
	made, err := KeyForms(root, files, key)
	return err == nil && !slices.ContainsFunc(made, func(f safefs.File) bool { return OtherFile(files, made, f.Name) })
}

// KeyForms are the forms that hold the key of a set, as far as they can be made.
func KeyForms(root string, files []safefs.File, key safefs.File) ([]safefs.File, error) {
	name := strings.TrimSuffix(key.Name, ".key")
	chain, _ := Find(files, name+".crt")
	holding := slices.DeleteFunc(formsOf(files, name).Files, func(f form) bool { return !f.holdsKey() })
	return makeForms(root, holding, key, chain.Content, nil)
}

// ModeOfKey is the mode of a certificate's plain key.
func ModeOfKey(files []safefs.File, name string) uint32 {
	return cmp.Or(formsOf(files, name).KeyMode, KeyMode)
}

// Rank says in which order the files of a set take their places: first what holds a whole
// pair, then CAs, then the key, and the certificate last.
func Rank(files []safefs.File, name string) int {
	_, f, _ := formIn(files, name)
	switch kind := f.Kind; {
	case kind == formCombined || kind == formPKCS12:
		return 0
	case kind == formKey || strings.HasSuffix(name, ".key"):
		return 2
	case kind == formChain || kind == formLeaf || kind == "" && strings.HasSuffix(name, ".crt") && !keylime.IsBundle(name):
		return 3
	}
	return 1
}
