// SPDX-License-Identifier: Apache-2.0

package install

import (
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

	"funlab.casa/omen/internal/install/fileset"
	"funlab.casa/omen/internal/install/record"
	"funlab.casa/omen/internal/keylime"
	"funlab.casa/omen/internal/keypair"
	"funlab.casa/omen/internal/system/account"
	"funlab.casa/omen/internal/util/errhint"
	"funlab.casa/omen/internal/util/safefs"
	"funlab.casa/omen/internal/util/termsafe"
	"funlab.casa/omen/internal/util/x509util"
)

// DamagedCertificate names a certificate that has to be reissued. Err is the reason.
type DamagedCertificate struct {
	Certificate string
	Err         error
}

// DamagedCertificates returns the installed certificates that cannot be carried over to a new
// generation. A certificate is damaged if one of its files was modified or its key cannot be
// unsealed. Only items without a new certificate are checked. As a side effect, their intact keys
// are unsealed.
func (i *Installer) DamagedCertificates(ctx context.Context, items []Item) (damaged []DamagedCertificate, err error) {
	items = slices.DeleteFunc(slices.Clone(items), func(item Item) bool {
		profile, _ := profileOf(item)
		return !item.isCarriedOver() || profile.RootOnly
	})
	if len(items) == 0 {
		return nil, nil
	}
	err = i.runLocked((*hostState).readStoreLocked, func(hs *hostState) error {
		if !hs.current.managed {
			return nil
		}
		_, damage, err := hs.store.Inspect(hs.current.number)
		if err != nil {
			return err
		}
		for _, item := range items {
			if err := checkCarryOver(ctx, hs, damage, item.Name); isDiskError(err) {
				return err
			} else if err != nil {
				damaged = append(damaged, DamagedCertificate{Certificate: item.Name, Err: err})
			}
		}
		return nil
	})
	return damaged, err
}

// checkCarryOver returns an error if the named certificate is damaged and cannot be carried over.
// It unseals the certificate's key if necessary.
func checkCarryOver(ctx context.Context, hs *hostState, damage []Damage, name string) error {
	files := hs.current.files
	err := damageError(name, damage)
	sealed, isSealed := fileset.Find(files, name+fileset.SealedSuffix)
	if err == nil && isSealed && !fileset.KeyMatches(files, name) {
		err = hs.store.UnsealOne(ctx, hs.current.number, files, sealed, hs.config.Open)
	}
	if err != nil && !isDiskError(err) {
		err = fmt.Errorf("certificate %s %w: %w", name, ErrCannotCarryOver, err)
	}
	return err
}

// damageError returns an error for the first entry in damage that makes the certificate unusable,
// or nil if there is no such entry.
func damageError(certificate string, damage []Damage) error {
	if i := slices.IndexFunc(damage, func(d Damage) bool { return d.Invalidates(certificate) }); i >= 0 {
		return errors.New(damage[i].String())
	}
	return nil
}

// filesToCarryOver returns the files of the current generation, with the modes and owners from its
// manifest. Key files get the currently configured owner instead.
func filesToCarryOver(ctx context.Context, hs *hostState) ([]safefs.File, error) {
	if !hs.current.exists() {
		return nil, nil
	}
	manifest, damage, err := hs.store.Inspect(hs.current.number)
	if err != nil {
		return nil, err
	}
	for _, d := range damage {
		hs.config.Log.Warn("installed files were changed by another program", "generation", hs.current.number, "file", d.File, "harm", string(d.Harm))
	}
	owners := map[string]account.Account{}
	for _, m := range hs.members {
		if m.newKeyPair != nil || m.profile.RootOnly {
			continue
		}
		if err := checkCarryOver(ctx, hs, damage, m.item.Name); err != nil {
			return nil, errhint.Errorf("renew the certificate: "+termsafe.Command("omen-agent", "renew", "--certificate", m.item.Name), "%w", err)
		}
		owners[m.item.Name+".key"] = m.owner.user
		owners[m.item.Name+fileset.SealedSuffix] = m.owner.user
	}
	files := slices.Clone(hs.current.files)
	err = hs.current.readErr
	if len(owners) > 0 || len(damage) > 0 {
		files, err = hs.store.Read(hs.current.number) // reread to include the keys that were just unsealed
	}
	for i := range files {
		file := &files[i]
		if entry := manifest.Entry(file.Name); entry != nil {
			file.Mode = entry.Mode
			file.UID = entry.UID
			file.GID = entry.GID
		}
		if user, carried := owners[file.Name]; carried {
			file.UID = user.UID
			file.GID = user.GID
		}
	}
	return files, err
}

// composeGeneration builds a new generation in memory from the CA files, the new certificates, and
// omen-agent's old files that are not replaced.
func composeGeneration(hs *hostState, old []safefs.File) (next snapshot, err error) {
	next = snapshot{number: record.None, managed: true}
	if next.files, err = buildTrustFiles(hs.config, hs.members, old); err != nil {
		return next, err
	}
	for _, m := range hs.members {
		files, err := m.newFiles(hs.config.Root, next.bundle())
		if err != nil {
			return next, m.wrapError(err)
		}
		next.files = append(next.files, files...)
	}
	next.files = append(next.files, carryOver(hs.members, withoutSiteFiles(hs, old), next.files)...)
	// Sort the files by name, as loadGeneration does.
	slices.SortFunc(next.files, func(a, b safefs.File) int { return cmp.Compare(a.Name, b.Name) })

	return next, inheritPermissions(hs, old, next.files)
}

// withoutSiteFiles drops the site's files from old, except for the key pairs of configured certificates.
func withoutSiteFiles(hs *hostState, old []safefs.File) []safefs.File {
	areOriginals := hs.needsAdoption || !hs.current.managed
	return slices.DeleteFunc(slices.Clone(old), func(file safefs.File) bool {
		if slices.ContainsFunc(hs.members, func(m *member) bool { return file.Name == m.item.Name+".crt" || file.Name == m.item.Name+".key" }) {
			return false
		}
		return areOriginals || slices.Contains(hs.current.neighbours, file.Name)
	})
}

// sealedKeyMode lets the owner of a key read the sealed key file. That file is useless without this
// host's TPM.
const sealedKeyMode = 0o400

// newFiles returns the files for the member's newly issued certificate and key, in all configured
// formats. For a push agent, it returns only the root certificate.
func (m *member) newFiles(root string, bundle []byte) ([]safefs.File, error) {
	if m.profile.RootOnly && len(m.caCerts) > 0 { // a push agent reads only the first root
		return []safefs.File{fileset.PublicFile(keylime.RootFile, x509util.EncodeCertificates(m.caCerts[:1]))}, nil
	}
	if m.newKeyPair == nil {
		return nil, nil
	}
	user := m.owner.user
	mode := cmp.Or(m.item.Files.KeyMode, m.owner.mode, fileset.KeyMode)
	key := safefs.File{Name: m.item.Name + ".key", Mode: mode, UID: user.UID, GID: user.GID, Content: m.newKeyPair.Key}
	files := []safefs.File{fileset.PublicFile(m.item.Name+".crt", m.newKeyPair.ChainPEM()), key}
	if m.item.Sealed != nil {
		files = append(files, safefs.File{Name: m.item.Name + fileset.SealedSuffix, Mode: sealedKeyMode, UID: user.UID, GID: user.GID, Content: m.item.Sealed})
	}
	if m.profile.Name != General {
		return files, nil
	}
	forms, err := m.item.Files.Make(root, key, m.newKeyPair.ChainPEM(), bundle)
	return append(files, forms...), err
}

// carryOver returns the old files to copy into the new generation. It omits:
//
//   - files that are replaced or unreadable
//   - sealed keys whose plaintext key is replaced or missing
//   - the CA bundles for [Output] paths, so that a path that is no longer configured does not lead
//     to stale CAs
func carryOver(members []*member, old, files []safefs.File) []safefs.File {
	return slices.DeleteFunc(fileset.WithoutDerived(old), func(file safefs.File) bool {
		_, replaced := fileset.Find(files, file.Name)
		if name, sealed := strings.CutSuffix(file.Name, fileset.SealedSuffix); sealed {
			key, _ := fileset.Find(old, name+".key")
			_, renewed := fileset.Find(files, name+".key")
			return replaced || renewed || len(key.Content) == 0
		}
		isOutput := func(m *member) bool {
			return file.Name == m.item.Name+pemOutputSuffix || file.Name == m.item.Name+spiffeOutputSuffix
		}
		return replaced || len(file.Content) == 0 || slices.ContainsFunc(members, isOutput)
	})
}

// buildTrustFiles returns the CA files of a certificate set, including the bundles for [Output]
// paths.
//
// The server bundle holds the CAs of this host's server certificates, and the client bundle holds
// the CAs of its client certificates. If either bundle would be empty, it becomes a copy of the
// other.
func buildTrustFiles(cfg installerConfig, members []*member, old []safefs.File) (files []safefs.File, err error) {
	casByFile := map[string][]*x509.Certificate{}
	for _, m := range members {
		authorities, err := m.authorities(old)
		if err != nil {
			return nil, m.wrapError(err)
		}
		outputs, err := m.outputFiles(authorities)
		if err != nil {
			return nil, m.wrapError(err)
		}
		caFile := m.profile.OwnBundle()
		casByFile[caFile] = append(casByFile[caFile], authorities...)
		files = append(files, outputs...)
	}
	for caFile, pemData := range map[string][]byte{keylime.BundleFile: cfg.Trust.Servers, keylime.ClientsBundleFile: cfg.Trust.Clients} {
		extra, err := keypair.ParseCertificates(pemData)
		if err != nil {
			return nil, err
		}
		casByFile[caFile] = append(casByFile[caFile], extra...)
	}
	servers := keypair.Bundle(casByFile[keylime.BundleFile])
	clients := keypair.Bundle(casByFile[keylime.ClientsBundleFile])
	switch {
	case cfg.Set.Name != KeylimeSet.Name: // only Keylime has a separate client bundle
		return append(files, fileset.PublicFile(keylime.BundleFile, servers)), nil
	case len(clients) == 0:
		clients = servers
	case len(servers) == 0:
		servers = clients
	}
	return append(files, fileset.PublicFile(keylime.BundleFile, servers), fileset.PublicFile(keylime.ClientsBundleFile, clients)), nil
}

// authorities returns the item's configured CAs and the CAs that issued its certificate. For a
// certificate that is carried over, it finds the issuers in the old files.
func (m *member) authorities(old []safefs.File) ([]*x509.Certificate, error) {
	if m.newKeyPair != nil {
		return slices.DeleteFunc(slices.Concat(m.newKeyPair.Chain[1:], m.caCerts), m.isCrossSignedRoot), nil
	}
	chain, err := fileset.Certificates(old, m.item.Name+".crt")
	if err != nil || len(chain) == 0 {
		return m.caCerts, err
	}
	servers, serversErr := fileset.Certificates(old, keylime.BundleFile)
	clients, clientsErr := fileset.Certificates(old, keylime.ClientsBundleFile)
	issuers := keypair.IssuersOf(chain[0], slices.DeleteFunc(slices.Concat(chain[1:], servers, clients), m.isCrossSignedRoot))
	return slices.Concat(m.caCerts, issuers), cmp.Or(serversErr, clientsErr)
}

// isCrossSignedRoot reports whether cert is a cross-signed version of one of the member's roots.
//
// A CA file must not contain both versions. OpenSSL uses the first certificate with a matching
// name, and would reject every peer once the cross-signing root has expired.
func (m *member) isCrossSignedRoot(cert *x509.Certificate) bool {
	return !keypair.IsRoot(cert) && slices.ContainsFunc(rootCertificates(m.caCerts), func(root *x509.Certificate) bool { return x509util.IsSameCA(root, cert) })
}

// File name suffixes of the CA bundles that [Output] symlinks point to.
const (
	pemOutputSuffix    = ".bundle.pem"
	spiffeOutputSuffix = ".bundle.json"
)

func (m *member) outputFiles(authorities []*x509.Certificate) (files []safefs.File, err error) {
	if m.item.Output.PEM != "" {
		files = append(files, fileset.PublicFile(m.item.Name+pemOutputSuffix, keypair.Bundle(authorities)))
	}
	if m.item.Output.SPIFFE == "" {
		return files, nil
	}
	domain, err := spiffeid.TrustDomainFromString(m.item.Output.TrustDomain)
	if err != nil {
		return nil, fmt.Errorf("trust domain: %w", err)
	}
	roots := spiffebundle.New(domain)
	for _, root := range rootCertificates(authorities) {
		roots.AddX509Authority(root)
	}
	if roots.Empty() {
		return nil, errors.New("no root certificate for the SPIFFE bundle")
	}
	data, err := roots.Marshal()
	return append(files, fileset.PublicFile(m.item.Name+spiffeOutputSuffix, data)), err
}

// outputLinks returns the configured symlinks to CA bundles.
func outputLinks(hs *hostState) (links []record.Link) {
	for _, m := range hs.members {
		target := path.Join(hs.config.Set.liveDir(), m.item.Name)
		links = append(links,
			record.Link{Path: m.item.Output.PEM, Target: target + pemOutputSuffix},
			record.Link{Path: m.item.Output.SPIFFE, Target: target + spiffeOutputSuffix})
	}
	return slices.DeleteFunc(links, func(link record.Link) bool { return link.Path == "" })
}

func rootCertificates(authorities []*x509.Certificate) []*x509.Certificate {
	return slices.DeleteFunc(slices.Clone(authorities), func(c *x509.Certificate) bool { return !keypair.IsRoot(c) })
}
