// SPDX-License-Identifier: Apache-2.0

package install

import (
	"bytes"
	"cmp"
	"context"
	"crypto/x509"
	"errors"
	"fmt"
	"path"
	"slices"
	"strings"

	"github.com/spiffe/go-spiffe/v2/bundle/spiffebundle"
	"github.com/spiffe/go-spiffe/v2/spiffeid"

	"funlab.casa/omen/install/account"
	"funlab.casa/omen/install/fileset"
	"funlab.casa/omen/install/keylime"
	"funlab.casa/omen/install/keypair"
	"funlab.casa/omen/install/record"
	"funlab.casa/omen/internal/util/errhint"
	"funlab.casa/omen/internal/util/safefs"
	"funlab.casa/omen/internal/util/termsafe"
)

// Spoiled is a certificate that has to be issued anew, and why.
type Spoiled struct {
	Certificate string
	Err         error
}

// Spoiled returns the items that Install would refuse to carry over: one of their files has changed,
// or their key cannot be unsealed. It unseals the other keys.
func (i *Installer) Spoiled(ctx context.Context, items []Item) (all []Spoiled, err error) {
	items = slices.DeleteFunc(slices.Clone(items), func(item Item) bool {
		profile, _ := profileOf(item)
		return !item.carried() || profile.RootOnly
	})
	if len(items) == 0 {
		return nil, nil
	}
	err = i.locked((*found).readLocked, func(f *found) error {
		if !f.current.ours {
			return nil
		}
		_, damage, err := f.store.Inspect(f.current.number)
		if err != nil {
			return err
		}
		for _, item := range items {
			if err := checkCarried(ctx, f, damage, item.Name); isDiskError(err) {
				return err
			} else if err != nil {
				all = append(all, Spoiled{Certificate: item.Name, Err: err})
			}
		}
		return nil
	})
	return all, err
}

// checkCarried refuses to carry over a damaged certificate. It unseals the key if that is needed.
func checkCarried(ctx context.Context, f *found, damage []Damage, name string) error {
	files, err := f.current.files, damageTo(name, damage)
	if sealed, is := fileset.Find(files, name+fileset.SealedSuffix); err == nil && is && !fileset.PlainFits(files, name) {
		err = f.store.UnsealOne(ctx, f.current.number, files, sealed, f.site.Open)
	}
	if err != nil && !isDiskError(err) {
		err = fmt.Errorf("certificate %s %w: %w", name, ErrSpoiled, err)
	}
	return err
}

// damageTo returns the first damage that makes a certificate unusable, or nil.
func damageTo(certificate string, damage []Damage) error {
	if at := slices.IndexFunc(damage, func(d Damage) bool { return d.Spoils(certificate) }); at >= 0 {
		return errors.New(damage[at].String())
	}
	return nil
}

// filesToCarry returns the current files with the modes and owners of their manifest. Keys that are
// carried over get the owner that is configured now.
func filesToCarry(ctx context.Context, f *found) ([]safefs.File, error) {
	if !f.current.exists() {
		return nil, nil
	}
	manifest, damage, err := f.store.Inspect(f.current.number)
	if err != nil {
		return nil, err
	}
	for _, d := range damage {
		f.site.Log.Warn("installed files were changed by another program", "generation", f.current.number, "file", d.File, "harm", string(d.Harm))
	}
	owners := map[string]account.Account{}
	for _, m := range f.members {
		if m.fresh != nil || m.profile.RootOnly {
			continue
		}
		if err := checkCarried(ctx, f, damage, m.item.Name); err != nil {
			return nil, errhint.Errorf("issue it again: "+termsafe.Command("omen-agent", "renew", "--certificate", m.item.Name), "%w", err)
		}
		owners[m.item.Name+".key"], owners[m.item.Name+fileset.SealedSuffix] = m.owner.user, m.owner.user
	}
	files, err := slices.Clone(f.current.files), f.current.unreadable
	if len(owners) > 0 || len(damage) > 0 {
		files, err = f.store.Read(f.current.number) // again, for the keys that were unsealed
	}
	for at := range files {
		file := &files[at]
		if e := manifest.Entry(file.Name); e != nil {
			file.Mode, file.UID, file.GID = e.Mode, e.UID, e.GID
		}
		if user, carried := owners[file.Name]; carried {
			file.UID, file.GID = user.UID, user.GID
		}
	}
	return files, err
}

// compose builds the new generation: the CA files, the new certificates, and every old file that is
// not replaced. Files that are not ours stay too, because a configuration may name them.
func compose(f *found, old []safefs.File) (next snapshot, err error) {
	next = snapshot{number: record.None, ours: true}
	if next.files, err = trustFiles(f.site, f.members, old); err != nil {
		return next, err
	}
	for _, m := range f.members {
		files, err := m.newFiles(f.site.Root, next.bundle())
		if err != nil {
			return next, m.wrap(err)
		}
		next.files = append(next.files, files...)
	}
	next.files = append(next.files, carry(f.members, old, next.files)...)
	slices.SortFunc(next.files, func(a, b safefs.File) int { return cmp.Compare(a.Name, b.Name) }) // as load returns them

	if len(next.files) > record.MaxFiles { // it could be written, but never read again
		return next, errhint.Errorf(f.place().TidyHint(), "the set would have %d files, at most %d", len(next.files), record.MaxFiles)
	}
	return next, inheritRights(f, old, next.files)
}

// sealedMode lets the owner of a key read its sealed form, which is useless without this TPM.
const sealedMode = 0o400

// newFiles returns a new certificate and its key, in all configured forms.
func (m *member) newFiles(root string, bundle []byte) ([]safefs.File, error) {
	if m.profile.RootOnly && len(m.ca) > 0 { // the service reads only the first root
		return []safefs.File{fileset.Public(keylime.RootFile, keypair.EncodeCertificates(m.ca[:1]))}, nil
	}
	if m.fresh == nil {
		return nil, nil
	}
	user, mode := m.owner.user, cmp.Or(m.item.Files.KeyMode, m.owner.mode, fileset.KeyMode)
	key := safefs.File{Name: m.item.Name + ".key", Mode: mode, UID: user.UID, GID: user.GID, Content: m.fresh.Key}
	files := []safefs.File{fileset.Public(m.item.Name+".crt", m.fresh.ChainPEM()), key}
	if m.item.Sealed != nil {
		files = append(files, safefs.File{Name: m.item.Name + fileset.SealedSuffix, Mode: sealedMode, UID: user.UID, GID: user.GID, Content: m.item.Sealed})
	}
	if m.profile.Name != General {
		return files, nil
	}
	forms, err := m.item.Files.Make(root, key, m.fresh.ChainPEM(), bundle)
	return append(files, forms...), err
}

// carry returns the old files that are neither replaced nor unreadable. A sealed key goes with its
// plain form. An output that is no longer configured goes, so that its link leads to no stale CAs.
func carry(members []*member, old, files []safefs.File) []safefs.File {
	return slices.DeleteFunc(fileset.WithoutForms(old), func(file safefs.File) bool {
		_, replaced := fileset.Find(files, file.Name)
		if name, sealed := strings.CutSuffix(file.Name, fileset.SealedSuffix); sealed {
			key, _ := fileset.Find(old, name+".key")
			_, renewed := fileset.Find(files, name+".key")
			return replaced || renewed || len(key.Content) == 0
		}
		isOutput := func(m *member) bool {
			return file.Name == m.item.Name+outputPEM || file.Name == m.item.Name+outputSPIFFE
		}
		return replaced || len(file.Content) == 0 || slices.ContainsFunc(members, isOutput)
	})
}

// trustFiles makes the CA files of a set, and the files that outputs lead to. Servers are verified
// by the CAs of this host's server certificates, clients by those of its client certificates. If
// one side has no CA, it gets those of the other.
func trustFiles(s site, members []*member, old []safefs.File) (files []safefs.File, err error) {
	sides := map[string][]*x509.Certificate{}
	for _, m := range members {
		authorities, err := m.authorities(old)
		if err != nil {
			return nil, m.wrap(err)
		}
		outputs, err := m.outputs(authorities)
		if err != nil {
			return nil, m.wrap(err)
		}
		side := m.profile.OwnBundle()
		sides[side], files = append(sides[side], authorities...), append(files, outputs...)
	}
	for side, text := range map[string][]byte{keylime.BundleFile: s.Trust.Servers, keylime.ClientsBundleFile: s.Trust.Clients} {
		more, err := keypair.ParseCertificates(text)
		if err != nil {
			return nil, err
		}
		sides[side] = append(sides[side], more...)
	}
	servers, clients := keypair.Bundle(sides[keylime.BundleFile]), keypair.Bundle(sides[keylime.ClientsBundleFile])
	switch {
	case s.Set.Name != KeylimeSet.Name: // one certificate has one side
		return append(files, fileset.Public(keylime.BundleFile, servers)), nil
	case len(clients) == 0:
		clients = servers
	case len(servers) == 0:
		servers = clients
	}
	return append(files, fileset.Public(keylime.BundleFile, servers), fileset.Public(keylime.ClientsBundleFile, clients)), nil
}

// authorities returns the CAs of the item, and those above its certificate. A certificate that is
// carried over keeps its CAs from the old files.
func (m *member) authorities(old []safefs.File) ([]*x509.Certificate, error) {
	if m.fresh != nil {
		return slices.DeleteFunc(slices.Concat(m.fresh.Chain[1:], m.ca), m.leadsAway), nil
	}
	chain, err := fileset.Certificates(old, m.item.Name+".crt")
	if err != nil || len(chain) == 0 {
		return m.ca, err
	}
	servers, errServers := fileset.Certificates(old, keylime.BundleFile)
	clients, errClients := fileset.Certificates(old, keylime.ClientsBundleFile)
	issuers := keypair.IssuersOf(chain[0], slices.DeleteFunc(slices.Concat(chain[1:], servers, clients), m.leadsAway))
	return slices.Concat(m.ca, issuers), cmp.Or(errServers, errClients)
}

// leadsAway reports a cross certificate of one of the item's roots. A CA file must not have both:
// OpenSSL takes the first of that name, and refuses every peer once the root above it has expired.
func (m *member) leadsAway(cert *x509.Certificate) bool {
	return !keypair.IsRoot(cert) && slices.ContainsFunc(rootsOf(m.ca), func(root *x509.Certificate) bool {
		return bytes.Equal(root.RawSubject, cert.RawSubject) && bytes.Equal(root.RawSubjectPublicKeyInfo, cert.RawSubjectPublicKeyInfo)
	})
}

// The suffixes of the files that outputs lead to.
const (
	outputPEM    = ".bundle.pem"
	outputSPIFFE = ".bundle.json"
)

func (m *member) outputs(authorities []*x509.Certificate) (files []safefs.File, err error) {
	if m.item.Output.PEM != "" {
		files = append(files, fileset.Public(m.item.Name+outputPEM, keypair.Bundle(authorities)))
	}
	if m.item.Output.SPIFFE == "" {
		return files, nil
	}
	domain, err := spiffeid.TrustDomainFromString(m.item.Output.TrustDomain)
	if err != nil {
		return nil, fmt.Errorf("trust domain: %w", err)
	}
	roots := spiffebundle.New(domain)
	for _, root := range rootsOf(authorities) {
		roots.AddX509Authority(root)
	}
	if roots.Empty() {
		return nil, errors.New("no root certificate for the SPIFFE bundle")
	}
	text, err := roots.Marshal()
	return append(files, fileset.Public(m.item.Name+outputSPIFFE, text)), err
}

// outputLinks returns the configured links to CA bundles.
func outputLinks(f *found) (links []record.Link) {
	for _, m := range f.members {
		target := path.Join(f.site.Set.realFolder(), m.item.Name)
		links = append(links,
			record.Link{Path: m.item.Output.PEM, Target: target + outputPEM},
			record.Link{Path: m.item.Output.SPIFFE, Target: target + outputSPIFFE})
	}
	return slices.DeleteFunc(links, func(link record.Link) bool { return link.Path == "" })
}

func rootsOf(authorities []*x509.Certificate) []*x509.Certificate {
	return slices.DeleteFunc(slices.Clone(authorities), func(c *x509.Certificate) bool { return !keypair.IsRoot(c) })
}
