// SPDX-License-Identifier: Apache-2.0

package install

import (
	"context"
	"crypto/x509"
	"errors"
	"fmt"
	"io/fs"
	"slices"
	"syscall"
	"time"

	"funlab.casa/omen/install/fileset"
	"funlab.casa/omen/install/generation"
	"funlab.casa/omen/install/internal/livedir"
	"funlab.casa/omen/install/keylime"
	"funlab.casa/omen/install/keypair"
	"funlab.casa/omen/install/record"
	"funlab.casa/omen/internal/util/safefs"
)

// State is all that the disk says about a set.
type State struct {
	Installed
	Inspected   []Inspected         // one for each item that has a certificate
	Roots       []*x509.Certificate // in the CA files
	OtherTrust  bool                // a renewal would write other CA files
	TrustErr    error               // the CA files could not be compared
	ReloadEnded bool                // the command in Reloading has ended: see [Installer.Resume]
	NeedsRepair bool                // there is damage, or an ACL to record: see [Installer.Repair]
	NoFolder    bool                // the set's folder is missing
}

// State reads the current set once. It changes nothing, takes no lock and asks no service. Items
// come with the configured CAs, without chain and key. Nothing installed is ErrNotInstalled.
func (i *Installer) State(items []Item) (*State, error) {
	f := newFound(i)
	defer f.close()
	if err := f.readInstalled(); err != nil {
		return nil, err
	}
	damage, err := findDamage(f, false)
	if err != nil {
		return nil, err
	}
	doubts, err := readDoubts(f)
	if err != nil {
		return nil, err
	}
	s := &State{Installed: Installed{
		Generation: f.current.number, Certificates: f.current.certificates(f.site.Log), Damage: damage,
		Doubts: doubts, Down: down(f), Reloading: reloadingIn(f.journal),
	}}
	s.Unproven = f.badJournal || f.journal != nil && s.Reloading == nil
	s.ReloadEnded = s.Reloading != nil && awaitReload(context.Background(), f.site, items, 0) == nil
	s.NoFolder = folderIsMissing(f.site)
	recorded, errACL := f.store.Remembers(f.current.names())
	s.NeedsRepair = len(damage) > 0 || !recorded || errACL != nil
	s.OtherTrust, s.TrustErr = hasOtherTrust(f, items)
	s.Inspected, s.Roots = inspectAll(f.current, items), trustedRoots(f.current)
	return s, nil
}

// findDamage returns what other programs have done to the current generation, in the store and in the
// real folder. It names each file once, and can repair modes and owners.
func findDamage(f *found, repair bool) (all []Damage, err error) {
	if repair {
		all, err = f.store.Repair(f.current.number)
	} else {
		_, all, err = f.store.Inspect(f.current.number)
	}
	if err != nil || !f.current.ours { // original files are the administrator's to change
		return all, err
	}
	harms := map[livedir.Difference]Harm{livedir.Missing: Missing, livedir.Changed: Changed, livedir.Reowned: Reowned}
	err = f.site.inFolder(func(folder *livedir.Folder) error {
		current, err := f.current, error(nil)
		if repair { // the modes in the store may have just changed
			current, err = f.load(current.number)
		}
		if err != nil {
			return err
		}
		for _, file := range f.layout(current) {
			d := Damage{File: file.Name, Certificate: generation.CertificateOf(f.site.Set.Name, file.Name), Harm: harms[folder.Differs(file)]}
			if repair && d.Harm == Reowned {
				mendErr := folder.Mend(file) // a failure does not keep the other files from being repaired
				d.Mended = mendErr == nil
				err = errors.Join(err, mendErr)
			}
			if d.Harm != "" && !slices.ContainsFunc(all, func(known Damage) bool { return known.File == d.File }) {
				all = append(all, d)
			}
		}
		return err
	})
	return all, err
}

// folderIsMissing reports whether the set's path leads nowhere. That is no damage for a renewal to
// mend at once: its disk may not be mounted yet.
func folderIsMissing(s site) bool {
	folder, err := safefs.Open(s.Root, s.Set.Folder)
	if err == nil {
		folder.Close()
	}
	return errors.Is(err, fs.ErrNotExist)
}

// down returns the services that did not come back after a rollback.
func down(f *found) []string {
	if j := f.journal; j != nil && j.From == f.current.number && f.current.exists() && j.Reload == nil {
		return j.Services
	}
	return nil
}

func hasOtherTrust(f *found, items []Item) (bool, error) {
	members, err := judge(items, f.site.Set)
	if err != nil {
		return false, err
	}
	files, err := trustFiles(f.site, members, f.current.files)
	differs := func(name string) bool { return fileset.OtherCertificates(f.current.files, files, name) }
	return err == nil && (differs(keylime.BundleFile) || differs(keylime.ClientsBundleFile)), err
}

// trustedRoots returns the roots in the CA files. A file that cannot be read trusts none, and is damage.
func trustedRoots(s snapshot) []*x509.Certificate {
	servers, _ := fileset.Certificates(s.files, keylime.BundleFile)
	clients, _ := fileset.Certificates(s.files, keylime.ClientsBundleFile)
	return rootsOf(slices.Concat(servers, clients))
}

func inspectAll(s snapshot, items []Item) (all []Inspected) {
	for _, item := range items {
		if profile, valid := profileOf(item); valid && !profile.RootOnly {
			all = append(all, inspect(s, item.Name, profile))
		}
	}
	return all
}

func inspect(s snapshot, name string, profile keylime.Profile) Inspected {
	chain, err := s.chain(name)
	if err != nil {
		return Inspected{Certificate: Certificate{Name: name}, Missing: err}
	}
	leaf, now := chain[0], time.Now()
	result := Inspected{Certificate: s.describe(name, leaf), Presented: chain, DNSNames: leaf.DNSNames}
	for _, ip := range leaf.IPAddresses {
		result.Addresses = append(result.Addresses, ip.String())
	}
	for _, uri := range leaf.URIs {
		result.URIs = append(result.URIs, uri.String())
	}
	if !profile.Fits(leaf) {
		result.Usage = fmt.Errorf("its extended key usages are not exactly the one that profile %s needs", profile.Name)
	}
	if _, _, err := fileset.Pair(s.files, name); !errors.Is(err, ErrNoPlainKey) {
		result.Pair = err
	}
	if now.After(leaf.NotAfter) { // expiry is reported elsewhere
		now = leaf.NotAfter
	}
	result.Chain = fileset.Vouch(s.files, &keypair.Pair{Chain: chain}, profile, keypair.Authorities{}, now)
	return result
}

// Keyless reports whether the key of a certificate is sealed, and missing or wrong in memory.
func (i *Installed) Keyless(certificate string) bool {
	return slices.ContainsFunc(i.Certificates, func(c Certificate) bool { return c.Name == certificate && c.NotGiven }) ||
		slices.ContainsFunc(i.Damage, func(d Damage) bool { return d.Certificate == certificate && d.Harm == PlainLost })
}

// Sets returns all sets on this host, also those of earlier configurations, sorted by name.
func (i *Installer) Sets() (sets []Set, err error) {
	state, err := safefs.Open(i.site().Root, i.site().StateDir)
	if err != nil {
		return nil, safefs.IgnoreAbsent(err)
	}
	defer state.Close()
	names, err := state.Names()
	for _, name := range names {
		original := &record.Found{}
		dir, err := state.Sub(name)
		if err == nil {
			err = record.Read(dir, record.FoundName, original)
			dir.Close()
		}
		switch {
		case err == nil && original.At != "":
			sets = append(sets, Set{Name: name, Folder: original.At})
		case err != nil && !errors.Is(err, fs.ErrNotExist) && !errors.Is(err, syscall.ENOTDIR) && !errors.Is(err, syscall.ELOOP):
			return nil, fmt.Errorf("%s/%s/%s: %w", state.Path(), name, record.FoundName, err)
		}
	}
	return sets, err
}
