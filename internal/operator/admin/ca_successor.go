// SPDX-License-Identifier: Apache-2.0

package admin

import (
	"cmp"
	"crypto/x509"
	"fmt"
	"net/netip"
	"slices"
	"strconv"
	"strings"
	"time"

	"funlab.casa/omen/internal/operator/fleet"
	"funlab.casa/omen/internal/operator/openbao"
)

// planAnnounce creates and signs the new CAs, and announces them to the hosts. The join document is
// published before the chains, so that no host trusts a root that the fleet does not have.
func (r *Replacement) planAnnounce() {
	r.findNewRoots()
	if r.bao.Err() != nil {
		return
	}
	limits := r.limits()
	pending := fleet.Where(r.all, func(a *authority) bool { return !a.switched() || r.stillAnnounces(a) })
	r.planNewRoots(pending, limits)
	for _, a := range pending {
		if a.home(a.root) == nil && a.cross() == nil {
			r.awaitOfflineSignature(a)
			return
		}
	}
	for _, a := range pending {
		r.planSuccessor(a)
	}
	if slices.ContainsFunc(pending, func(a *authority) bool { return !a.published() }) {
		r.publish("store the join document with old and new roots", (*authority).bothRoots)
	}
	for _, a := range pending {
		if !a.announced() {
			r.step(a, "announce the new CA to the hosts, in the chain of "+a.mount, a.announce)
		}
	}
}

// stillAnnounces reports whether a CA that already issues must keep announcing its root, because a
// host has yet to pick it up. The announcement is then renewed if its cross certificate is unmarked.
func (r *Replacement) stillAnnounces(a *authority) bool {
	return a.own(a.isCross) != nil && r.anyLags(a)
}

func (a *authority) bothRoots() string { return encode(a.root, a.next) }

// published reports whether the current join document has the new root.
func (a *authority) published() bool {
	return a.next != nil && a.next.Equal(a.roots[len(a.roots)-1])
}

// step adds a step that needs what earlier ones have made.
func (r *Replacement) step(a *authority, words string, work func(*openbao.Client)) {
	r.add(words).then = func(bao *openbao.Client) error {
		a.read(bao)
		if a.has(bao, a.signer(), a.successor()) {
			work(bao)
		}
		return bao.Err()
	}
}

// has reports whether these CAs were found, and stops the client if not.
func (a *authority) has(bao *openbao.Client, cas ...*openbao.CA) bool {
	if slices.Contains(cas, nil) {
		bao.Failf("", "a CA of %s is missing that was there, or has just been made", a.mount)
	}
	return bao.Err() == nil
}

// planSuccessor creates the cross certificate, and the CA below the new root.
func (r *Replacement) planSuccessor(a *authority) {
	if a.next != nil { // otherwise planNewRoots has done it
		r.keepDefaults(a)
	}
	if a.cross() == nil || a.nextRoot() == nil {
		name := fmt.Sprintf("%q", nextName(a.root))
		if next := a.successor(); next != nil {
			name = fmt.Sprintf("%q in %s (SHA-256 %s)", nameOf(a.next), next.Mount, fingerprint(a.next))
		}
		r.step(a, fmt.Sprintf("have %q sign %s, so that hosts accept it", nameOf(a.root), name), a.crossSign)
	}
	if !a.flat() && a.nextSigner() == nil {
		r.step(a, fmt.Sprintf("create %q below it, in %s", nextName(a.signer().Certificate()), a.mount), a.createSigner)
	}
	if expired(a.root) && !a.announced() {
		r.note("%q has expired, so no host accepts its successor: each has to join again after this step, see omen join-line", nameOf(a.root))
	}
}

// keepDefaults prevents that a new CA issues as soon as it is there.
func (r *Replacement) keepDefaults(a *authority) {
	for _, mount := range fleet.Union([]string{a.mount}, cmp.Or(a.home(a.root), a.signer()).Mount) {
		const field = "default_follows_latest_issuer"
		if config := r.bao.Read(mount + "/config/issuers"); config[field] == true {
			r.add("turn off "+field+" in "+mount, openbao.Write(mount+"/config/issuers", openbao.Fields{"default": config["default"], field: false}))
		}
	}
}

func inYears(n int) string { return time.Now().UTC().AddDate(n, 0, 0).Format("2006-01-02T15:04:05Z") }

// nextName counts up the number at the end of a CA's name. A name without one is the first.
func nextName(c *x509.Certificate) string {
	name := cmp.Or(c.Subject.CommonName, "Omen CA")
	if at := strings.LastIndex(name, " "); at >= 0 {
		if n, err := strconv.ParseUint(name[at+1:], 10, 32); err == nil {
			return fmt.Sprint(name[:at+1], n+1)
		}
	}
	return name + " 2"
}

// nextRoot returns the new root as the own mount has it, or nil.
func (a *authority) nextRoot() *openbao.CA {
	next := a.successor()
	return a.own(func(ca *openbao.CA) bool { return next != nil && ca.Certificate().Equal(next.Certificate()) })
}

// createSigner makes the CA below the new root. An interruption can leave a key without an issuer.
func (a *authority) createSigner(bao *openbao.Client) {
	next, name := a.successor(), nextName(a.signer().Certificate())
	request := bao.Make(openbao.Write(a.mount+"/intermediate/generate/internal", openbao.Fields{"common_name": name, "key_type": "ec", "key_bits": 256}))
	fields := openbao.Fields{"csr": request["csr"], "common_name": name, "not_after": inYears(5), "max_path_length": 0}
	signed := bao.Make(openbao.Write(next.Path()+"/sign-intermediate", limited(next.Certificate().PermittedDNSDomains, fields)))
	bao.Make(openbao.Write(a.mount+"/intermediate/set-signed", openbao.Fields{"certificate": signed["certificate"]}))
}

// announcement returns what hosts have to see in a chain. A CA that is not made yet is nil.
func (a *authority) announcement() []*openbao.CA {
	return fleet.Union(nil, a.nextSigner(), a.nextRoot(), a.cross())
}

func (a *authority) announced() bool {
	return !slices.ContainsFunc(a.announcement(), func(ca *openbao.CA) bool {
		return ca == nil || !slices.ContainsFunc(a.signer().Chain, ca.Certificate().Equal)
	})
}

// announce adds the new CAs to the chain of the old one, which is the last write. The new chain gets
// the old CA in return: Keylime's Rust agent does not send it, and a host that joins later needs it.
func (a *authority) announce(bao *openbao.Client) {
	old, added := a.signer(), a.announcement()
	if !a.has(bao, added...) {
		return
	}
	for _, ca := range fleet.Where(added, func(ca *openbao.CA) bool { return ca.Key != "" }) { // as omen init sets it
		bao.Make(openbao.Patch(ca.Path(), openbao.Fields{"leaf_not_after_behavior": "truncate"}))
	}
	chain := fleet.Where(a.cas, func(ca *openbao.CA) bool {
		return ca.Mount == a.mount && slices.ContainsFunc(old.Chain, ca.Certificate().Equal)
	})
	bao.Make(setChain(fleet.Union(added, old)))
	bao.Make(setChain(fleet.Union([]*openbao.CA{old}, slices.Concat(chain, added)...)))
}

// setChain returns the change by which the first CA sends all of them with each certificate.
func setChain(cas []*openbao.CA) openbao.Change {
	var ids []string
	for _, ca := range cas {
		ids = append(ids, ca.ID)
	}
	return openbao.Patch(cas[0].Path(), openbao.Fields{"manual_chain": ids})
}

// limits returns the limits of each successor: those of the old CA, or for the hosts' CA the chosen
// domains. It refuses wider ones, as hosts would, and those that leave out a name in use.
func (r *Replacement) limits() map[*authority][]string {
	all := map[*authority][]string{}
	for _, a := range r.all {
		limit := a.root
		signer := a.signer().Certificate()
		narrower := len(signer.PermittedDNSDomains) > 0 && len(outside(signer.PermittedDNSDomains, a.root.PermittedDNSDomains)) == 0
		if narrower && !a.switched() {
			limit = signer
		}
		all[a] = limit.PermittedDNSDomains
		if a.mount == r.fleet.PKI.Path {
			all[a] = r.chosenLimits(a, limit)
		}
		if !a.switched() && !fleet.SameSet(all[a], limit.PermittedDNSDomains) {
			r.checkNames(a, all[a])
		}
	}
	return all
}

func (r *Replacement) chosenLimits(a *authority, old *x509.Certificate) []string {
	chosen := limitsFor(r.choice.Domains, old)
	if next := a.successor(); next != nil {
		has := next.Certificate().PermittedDNSDomains
		if len(chosen) > 0 && !fleet.SameSet(chosen, has) {
			r.bao.Failf("finish this replacement without --domain; then begin another one",
				"the new root %q exists already and is for %s", nameOf(next.Certificate()), describeLimits(has))
		}
		return has
	}
	if more := outside(chosen, old.PermittedDNSDomains); len(more) > 0 {
		r.bao.Failf(widerHint(r.choice.Domains), "%q is for %s, and hosts refuse a successor that is also for %s",
			nameOf(old), describeLimits(old.PermittedDNSDomains), strings.Join(more, ", "))
	}
	if len(chosen) == 0 {
		return old.PermittedDNSDomains
	}
	return chosen
}

// checkNames refuses limits that leave out a name of a PKI role. OpenBao would sign it all the same,
// and every client would refuse the certificate.
func (r *Replacement) checkNames(a *authority, limits []string) {
	for _, role := range r.bao.Roles([]string{a.mount}, func(string) bool { return true }) {
		names := fleet.Where(role.Domains, func(name string) bool { _, err := netip.ParseAddr(name); return err != nil })
		if left := outside(names, limits); len(left) > 0 {
			hint := "take that name out of fleet.toml and run omen apply --prune, or change the role"
			if a.successor() == nil {
				hint = "add its domain with another --domain. Or " + hint
			}
			r.bao.Failf(hint, "%s signs %s, but the new root is for %s", role.Path(), strings.Join(left, ", "), describeLimits(limits))
		}
		if role.AnyName {
			r.note("%s signs any name: clients will refuse those outside %s", role.Path(), strings.Join(limits, ", "))
		}
	}
}
