// SPDX-License-Identifier: Apache-2.0

package admin

import (
	"cmp"
	"crypto/x509"
	"fmt"
	"slices"
	"strings"
	"time"

	"funlab.casa/omen/attest/report"
	"funlab.casa/omen/internal/fleet"
	"funlab.casa/omen/internal/openbao"
)

// Stage is one of the three parts of a replacement. Hosts need time between them.
type Stage string

// The stages, in their order.
const (
	StageAnnounce Stage = "announce" // the new CAs are made, and the hosts are told
	StageSwitch   Stage = "switch"   // the new CAs issue
	StageDelete   Stage = "delete"   // the old CAs and their keys go
)

// Succession is what an operator can choose in [ReplaceCA].
type Succession struct {
	Without []string // hosts that are not waited for
	Domains []string // the new root is limited to them; default: the limits of the old one
}

// Replacement is the next stage of a replacement. It has no steps while it waits.
type Replacement struct {
	*Plan
	Stage   Stage           `json:"stage"`
	Hosts   int             `json:"hosts"` // that need a new root
	Missing []Missing       `json:"missing_hosts"`
	InForce int             `json:"old_certificates"` // that are neither expired nor revoked
	Last    *openbao.Issued `json:"last_old_certificate,omitempty"`

	choice Succession
	fleet  openbao.Fleet
	all    []*authority // that are replaced
}

// Missing is a host that does not trust the new roots, as far as it has said.
type Missing struct {
	Host     string    `json:"host"`
	State    string    `json:"state"`
	LastSeen time.Time `json:"last_seen,omitzero"`
	Silent   bool      `json:"silent"` // its omen-agent reports no roots
}

// ReplaceCA plans the next stage in replacing the CAs of the fleet. It keeps no state of its own:
// a replacement has begun if the join document has two roots for a mount, and all else is in the mounts.
func ReplaceCA(bao *openbao.Client, choice Succession) *Replacement {
	f := joinable(bao)
	r := &Replacement{Plan: &Plan{bao: bao, lock: &f.Lock}, Missing: []Missing{}, choice: choice, fleet: f, all: readAuthorities(bao, f)}
	if begun := where(r.all, func(a *authority) bool { return len(a.roots) > 1 }); len(begun) > 0 {
		r.all = begun // a CA that was added since is new already
	}
	hosts := r.awaited()
	for _, stage := range []struct {
		name Stage
		plan func()
	}{{StageAnnounce, r.planAnnounce}, {StageSwitch, func() { r.planSwitch(hosts) }}, {StageDelete, r.planDelete}} {
		if bao.Err() == nil && len(r.Steps)+len(r.Missing) == 0 {
			r.Stage = stage.name
			stage.plan()
		}
	}
	return r
}

// where returns the items that fit.
func where[T any](items []T, fits func(T) bool) []T {
	return slices.DeleteFunc(slices.Clone(items), func(item T) bool { return !fits(item) })
}

// awaited returns the hosts that have joined, but for those that the operator goes on without.
func (r *Replacement) awaited() []openbao.Host {
	hosts := r.bao.Hosts()
	for _, name := range r.choice.Without {
		if !slices.ContainsFunc(hosts, func(h openbao.Host) bool { return h.Name == name }) {
			r.bao.Failf("omen hosts lists them", "--without: there is no host %s", name)
		}
	}
	return where(hosts, func(h openbao.Host) bool { return h.Seen() && !slices.Contains(r.choice.Without, h.Name) })
}

// planSwitch has the new CAs issue once all hosts trust them. Keylime's clients come first, and the
// mount of the root last. A CA that has expired issues nothing, so nobody gains by waiting.
func (r *Replacement) planSwitch(hosts []openbao.Host) {
	due := where(r.all, func(a *authority) bool {
		return !a.switched() && (expired(a.root) || expired(a.signer().Certificate()))
	})
	if len(due) == 0 {
		if r.count(hosts); len(r.Missing) > 0 {
			r.Stage = map[bool]Stage{true: StageSwitch, false: StageDelete}[slices.ContainsFunc(r.all, func(a *authority) bool { return !a.switched() })]
			return
		}
		due = r.all
	}
	for _, a := range slices.Backward(due) {
		if !a.switched() {
			r.makeDefault(a.nextSigner(), "issue from %q in %s")
		}
		if old := a.home(a.root); old != nil && old.Default && old.Mount != a.mount && !a.shared(r.bao) {
			r.makeDefault(a.successor(), "make %q the default of %s")
		}
	}
	if len(r.Steps) > 0 && len(r.choice.Without) > 0 {
		r.note("until %s trusts the new roots, Keylime does not work there", strings.Join(r.choice.Without, ", "))
	}
}

func (r *Replacement) makeDefault(ca *openbao.CA, words string) {
	r.add(fmt.Sprintf(words, nameOf(ca.Certificate()), ca.Mount), openbao.Write(ca.Mount+"/config/issuers", openbao.Fields{"default": ca.ID}))
}

func expired(c *x509.Certificate) bool { return time.Now().After(c.NotAfter) }

// count finds the hosts that trust an old root without its successor, or do not say.
func (r *Replacement) count(hosts []openbao.Host) {
	for _, h := range hosts {
		said := cmp.Or(h.Reported(), new(report.Report))
		silent := len(trusted(h)) == 0 && (h.Report == nil || slices.ContainsFunc(said.Certificates, func(c report.Certificate) bool { return c.Serial != "" }))
		if silent || slices.ContainsFunc(r.all, func(a *authority) bool { return a.lags(said.Roots) || a.lags(said.SystemRoots) }) {
			r.Missing = append(r.Missing, Missing{h.Name, h.State, h.LastSeen, silent})
		}
		if silent || len(trusted(h)) > 0 {
			r.Hosts++
		}
	}
}

// lags reports whether a list of fingerprints has the old root without the new one.
func (a *authority) lags(roots []string) bool {
	return slices.Contains(roots, fingerprint(a.root)) && !slices.Contains(roots, fingerprint(a.successor().Certificate()))
}

// shared reports whether a root in a mount of its own has signed valid certificates for others than
// the fleet. Such a root is not ours to retire.
func (a *authority) shared(bao *openbao.Client) bool {
	old := a.home(a.root)
	return old != nil && old.Mount != a.mount && slices.ContainsFunc(bao.Issued(old.Mount), func(i openbao.Issued) bool { return a.inForce(i, old) })
}

// inForce reports whether one of these CAs has signed a certificate that is no CA of the fleet. A
// certificate counts if OpenBao does not name its issuer.
func (a *authority) inForce(i openbao.Issued, cas ...*openbao.CA) bool {
	ours := a.own(func(ca *openbao.CA) bool { return slices.Contains(i.Names, ca.Certificate().Subject.CommonName) })
	return ours == nil && !slices.Contains(i.Names, a.root.Subject.CommonName) &&
		slices.ContainsFunc(cas, func(ca *openbao.CA) bool { return i.Issuer == "" || i.Issuer == ca.Certificate().Subject.String() })
}

// retiredPrefix begins the name of a key that is to be deleted. OpenBao deletes a key only after its
// issuers, and nothing else would tell which one it was.
const retiredPrefix = "omen-retired-"

// planDelete deletes the old CAs once no certificate of theirs is in force. The join document is
// last: with it the replacement ends.
func (r *Replacement) planDelete() {
	for _, a := range r.all {
		r.countOld(a)
	}
	if r.InForce > 0 {
		return
	}
	for _, a := range r.all {
		r.planRetirement(a)
	}
	r.note("phones, browsers and other machines that only trust the old root refuse all certificates from now on: omen ca shows the new one")
	if len(r.choice.Without) > 0 {
		r.note("unless %s trusts the new roots by now, it has to join again: omen join-line", strings.Join(r.choice.Without, ", "))
	}
	r.publish("store the join document with the new roots alone", func(a *authority) string { return encode(a.successor().Certificate()) })
}

// old returns the CAs of the own mount that are below the old root.
func (a *authority) old() []*openbao.CA {
	return where(a.below(a.root), func(ca *openbao.CA) bool { return ca.Mount == a.mount })
}

func (r *Replacement) countOld(a *authority) {
	old := a.old()
	for _, i := range r.bao.Issued(a.mount) {
		if a.inForce(i, old...) {
			if r.InForce++; r.Last == nil || i.Ends.After(r.Last.Ends) {
				r.Last = &i
			}
		}
	}
	for _, role := range r.bao.Roles([]string{a.mount}, func(string) bool { return true }) {
		if role.NoStore {
			r.note("OpenBao does not keep the certificates of %s: make sure that they have been renewed", role.Path())
		}
	}
}

// planRetirement deletes the cross certificate, the old issuers, and then their keys. The root goes
// before the CAs below it, which would otherwise look like those of others.
func (r *Replacement) planRetirement(a *authority) {
	gone := a.old()
	if home := a.home(a.root); a.shared(r.bao) {
		r.note("%q stays in %s: it has signed valid certificates for others", nameOf(a.root), home.Mount)
	} else if home != nil {
		gone = fleet.Union([]*openbao.CA{home}, gone...)
	}
	gone = append(where(a.cas, func(ca *openbao.CA) bool { return ca.Mount == a.mount && a.isCross(ca) }), gone...)
	var unchain, mark, issuers []openbao.Change
	var names []string
	for _, ca := range fleet.Union(a.old(), a.signer()) { // a chain must not name an issuer that is gone
		unchain = append(unchain, openbao.Patch(ca.Path(), openbao.Fields{"manual_chain": []string{}}))
	}
	keys := a.retiredKeys(r.bao)
	for _, ca := range gone {
		issuers = append(issuers, openbao.Delete(ca.Path()))
		if ca.Key != "" && a.find(func(other *openbao.CA) bool { return other.Key == ca.Key && !slices.Contains(gone, other) }) == nil {
			path := ca.Mount + "/key/" + ca.Key
			mark, keys = append(mark, openbao.Write(path, openbao.Fields{"key_name": retiredPrefix + ca.Key})), fleet.Union(keys, path)
			names = append(names, fmt.Sprintf("%q in %s", nameOf(ca.Certificate()), ca.Mount))
		}
	}
	changes := slices.Concat(mark, unchain, issuers)
	for _, path := range keys {
		changes = append(changes, openbao.Delete(path))
	}
	r.add("delete with their keys: "+cmp.Or(strings.Join(names, ", "), "what is left of the old CAs of "+a.mount), changes...)
}

// retiredKeys returns the paths of the keys that an interrupted run has left without an issuer.
func (a *authority) retiredKeys(bao *openbao.Client) (paths []string) {
	for _, mount := range fleet.Union([]string{a.mount}, a.successor().Mount) {
		for id, key := range bao.PKIKeys(mount) {
			if key.Name == retiredPrefix+id && a.find(func(ca *openbao.CA) bool { return ca.Key == id }) == nil {
				paths = append(paths, mount+"/key/"+id)
			}
		}
	}
	return paths
}

// publish adds the step that stores a join document with other roots.
func (r *Replacement) publish(words string, roots func(*authority) string) {
	r.add(words).then = func(bao *openbao.Client) error {
		for _, a := range r.all {
			a.read(bao)
			for _, m := range r.fleet.PKIs() {
				if m.Path == a.mount && a.has(bao, a.successor()) {
					m.Root = roots(a)
				}
			}
		}
		text, err := r.fleet.Encode()
		bao.Fail(err)
		bao.Publish(text)
		return bao.Err()
	}
}
