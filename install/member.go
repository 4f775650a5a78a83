// SPDX-License-Identifier: Apache-2.0

package install

import (
	"crypto/x509"
	"errors"
	"fmt"
	"slices"
	"time"

	"funlab.casa/omen/internal/install/fileset"
	"funlab.casa/omen/internal/keylime"
	"funlab.casa/omen/internal/keypair"
	"funlab.casa/omen/internal/system/probe"
)

// member is an item of a certificate set, together with its resolved profile, service and key
// owner.
type member struct {
	item       Item
	profile    keylime.Profile
	caCerts    []*x509.Certificate // CA certificates, parsed from item.CA
	newKeyPair *keypair.Pair       // newly issued certificate and key; nil if carried over
	service    *managedService     // service that reads the certificate, or nil
	serviceErr error               // reason why the service was not found
	owner      keyOwner
}

// validateItems resolves the profile of each item and validates the newly issued certificates. It
// also checks that the items can be combined in one certificate set.
func validateItems(items []Item, set Set) (members []*member, err error) {
	authorities := keypair.ChainVerifier{}
	for _, item := range items {
		m := &member{item: item}
		if err := m.validate(authorities); err != nil {
			return nil, m.wrapError(err)
		}
		for _, existing := range members {
			if existing.item.Name == item.Name || existing.profile.Name == item.Profile {
				return nil, fmt.Errorf("certificates %s and %s have the same name or the same profile", existing.item.Name, item.Name)
			}
		}
		members = append(members, m)
	}
	switch m := findMember(members, General); {
	case m == nil:
		err = checkProfiles(members)
	case len(members) > 1 || set.Name != m.item.Name:
		err = m.wrapError(fmt.Errorf("with profile %s it must be the only one in its set, and the set must have its name", General))
	}
	return members, err
}

func (m *member) validate(authorities keypair.ChainVerifier) (err error) {
	var ok bool
	if m.profile, ok = profileOf(m.item); !ok {
		return fmt.Errorf("unknown profile %q", m.item.Profile)
	}
	reserved := []string{keylime.BundleFile, keylime.ClientsBundleFile, keylime.RootFile}
	if !fileset.IsName(m.item.Name) || slices.Contains(reserved, m.item.Name+".crt") {
		return errors.New("name is not usable as a file name")
	}
	m.caCerts, err = keypair.ParseCertificates(m.item.CA)
	switch {
	case err != nil:
		return fmt.Errorf("CA: %w", err)
	case m.profile.RootOnly && !m.item.isCarriedOver():
		return fmt.Errorf("profile %s has no certificate", m.profile.Name)
	case m.profile.RootOnly && len(rootCertificates(m.caCerts)) < len(m.caCerts):
		return errors.New("the CA file has a certificate that is not self-signed, but this profile accepts only roots")
	case m.item.isCarriedOver():
		return nil
	}
	return m.validateKeyPair(authorities)
}

// validateKeyPair checks a newly issued certificate. The key must match, the extended key usage must
// be exactly the profile's, the certificate must be valid now, and its chain must lead to a root in
// the item's CA. The last two checks are skipped if the item's [ChainVerifier] has already
// performed them.
func (m *member) validateKeyPair(authorities keypair.ChainVerifier) (err error) {
	if m.newKeyPair, err = keypair.Parse(m.item.Chain, m.item.Key); err != nil {
		return err
	}
	if !m.profile.MatchesUsage(m.newKeyPair.Leaf()) {
		return fmt.Errorf("a certificate with profile %s must have exactly the extended key usage that it needs, because Keylime treats every client certificate as an administrator", m.profile.Name)
	}
	if m.item.Judged == nil || !m.item.Judged(m.item.Chain, m.item.CA) {
		err = authorities.Verify(m.newKeyPair, m.caCerts, m.profile.Usage, time.Now())
	}
	if err == nil && m.profile.Usage == x509.ExtKeyUsageServerAuth {
		err = probe.Target{Leaf: m.newKeyPair.Leaf()}.CheckName()
	}
	return err
}

// wrapError prefixes err with the name of the member's certificate.
func (m *member) wrapError(err error) error {
	return fmt.Errorf("certificate %s: %w", m.item.Name, err)
}

// profileOf returns the profile of an item, and reports whether the profile is valid.
func profileOf(item Item) (keylime.Profile, bool) {
	if item.Profile != General {
		return keylime.Find(item.Profile)
	}
	profile := keylime.Profile{Name: General, Usage: item.Usage}
	if s := item.Service; s.Action == ActRestart || s.Action == ActReload || s.Probe != "" || s.Unit != "" {
		profile.Service = General
		profile.Program = s.Program
	}
	return profile, item.Usage == x509.ExtKeyUsageServerAuth || item.Usage == x509.ExtKeyUsageClientAuth
}

// isCarriedOver reports whether the item has no new certificate, so that its files are taken from
// the current generation.
func (i Item) isCarriedOver() bool { return len(i.Key) == 0 && len(i.Chain) == 0 }

// withoutPEM returns a copy of items without their chains, keys and CAs.
func withoutPEM(items []Item) []Item {
	stripped := slices.Clone(items)
	for i := range stripped {
		stripped[i].Chain, stripped[i].Key, stripped[i].Sealed, stripped[i].CA = nil, nil, nil, nil
	}
	return stripped
}

// findMember returns the member with the given profile, or nil.
func findMember(members []*member, profile string) *member {
	if i := slices.IndexFunc(members, func(m *member) bool { return m.profile.Name == profile }); i >= 0 {
		return members[i]
	}
	return nil
}

// membersWithService returns the members that have a service of their own, in restart order.
func membersWithService(members []*member) (result []*member) {
	for _, profile := range append(keylime.Profiles(), keylime.Profile{Name: General}) {
		if m := findMember(members, profile.Name); m != nil && m.profile.Service == profile.Name {
			result = append(result, m)
		}
	}
	return result
}
