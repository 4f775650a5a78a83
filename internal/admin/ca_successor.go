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

	"funlab.casa/omen/internal/fleet"
	"funlab.casa/omen/internal/openbao"
	"funlab.casa/omen/internal/plain"
)

// planAnnounce makes what the successors lack, and tells the hosts. The join document comes before
// the chains, so that no host trusts a root that the fleet does not have.
func (r *Replacement) planAnnounce() {
	for _, a := range r.all {
		if a.switched() && a.successor() == nil {
			r.bao.Failf("", "the new root above the CA of %s has been deleted from OpenBao", a.mount)
		}
	}
	limits := r.limits()
	waiting := r.unswitched()
	for _, a := range waiting {
		if a.home(a.root) == nil && a.own(a.isCross) == nil {
			r.planElsewhere(a, limits[a])
			return
		}
	}
	for _, a := range waiting {
		r.planSuccessor(a, limits[a])
	}
	if slices.ContainsFunc(waiting, func(a *authority) bool { return !a.published() }) {
		r.publish("store the join document with old and new roots", func(a *authority) string { return encode(a.root, a.successor().Certificate()) })
	}
	for _, a := range waiting {
		if !a.announced() {
			r.step(a, "announce the new CA to the hosts, in the chain of "+a.mount, a.announce)
		}
	}
}

func (a *authority) published() bool {
	next := a.successor()
	return next != nil && next.Certificate().Equal(a.roots[len(a.roots)-1])
}

// step adds a step that needs what earlier ones have made.
func (r *Replacement) step(a *authority, words string, work func(*openbao.Client)) {
	r.add(words).then = func(bao *openbao.Client) error {
		if a.read(bao); a.has(bao, a.signer(), a.successor()) {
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

// planSuccessor makes the new root, the cross certificate, and the CA below the new root.
func (r *Replacement) planSuccessor(a *authority, limits []string) {
	r.keepDefaults(a)
	name := nextName(a.root)
	if next := a.successor(); next == nil {
		r.planRoot(a, a.home(a.root).Mount, limits)
	} else {
		name = nameOf(next.Certificate())
	}
	if a.own(a.isCross) == nil || a.nextRoot() == nil {
		r.step(a, fmt.Sprintf("have %q sign %q, so that hosts accept it", nameOf(a.root), name), a.crossSign)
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

// planRoot makes the new root. Its end is a date, since the mount would cut a lifetime to its own limit.
func (r *Replacement) planRoot(a *authority, mount string, limits []string) {
	c := a.root
	if len(c.ExcludedDNSDomains)+len(c.PermittedIPRanges)+len(c.ExcludedIPRanges)+len(c.PermittedEmailAddresses)+len(c.ExcludedEmailAddresses)+
		len(c.PermittedURIDomains)+len(c.ExcludedURIDomains)+len(c.ExtKeyUsage)+len(c.UnknownExtKeyUsage) > 0 {
		r.bao.Failf("create a CA in new mounts, and have every host join again: omen init --pki NAME",
			"%q has limits that OpenBao cannot give to a new root, and hosts refuse a successor without them", nameOf(c))
	}
	fields := openbao.Fields{"common_name": nextName(c), "issuer_name": successorPrefix + fingerprint(c), "key_type": "ec", "key_bits": 384, "not_after": inYears(10)}
	if c.MaxPathLenZero {
		fields["key_bits"], fields["max_path_length"] = 256, 0
	}
	words := fmt.Sprintf("create the root %q in %s", nextName(c), mount)
	if a.mount == r.fleet.PKI.Path {
		words += ", for " + describeLimits(limits)
	}
	r.add(words, openbao.Write(mount+"/root/rotate/internal", limited(limits, fields)))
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

// planElsewhere makes the new root for an old one whose key is not in OpenBao, or says how to sign it.
// Nothing else is made before that.
func (r *Replacement) planElsewhere(a *authority, limits []string) {
	next := a.successor()
	if next == nil {
		r.keepDefaults(a)
		r.planRoot(a, a.mount, limits)
		r.note("the key of %q is not in OpenBao: you sign the new root next. The key of the new root stays in OpenBao", nameOf(a.root))
		return
	}
	r.bao.Failf(strings.Join([]string{
		"sign the new root where the key of the old one is, import the result, and run omen ca replace again:",
		onlyField("certificate", plain.Command("bao", "read", next.Path()+"/json")) + " > new-root.pem",
		"echo authorityKeyIdentifier=keyid > cross.ext",
		"openssl x509 -in new-root.pem -CA OLD-ROOT.pem -CAkey OLD-ROOT.key -preserve_dates -extfile cross.ext -out cross.pem",
		plain.Command("bao", "write", a.mount+"/issuers/import/cert") + " pem_bundle=@cross.pem",
	}, "\n"), "%q has not signed %q, and its key is not in OpenBao", nameOf(a.root), nameOf(next.Certificate()))
}

// nextRoot returns the new root as the own mount has it, or nil.
func (a *authority) nextRoot() *openbao.CA {
	next := a.successor()
	return a.own(func(ca *openbao.CA) bool { return next != nil && ca.Certificate().Equal(next.Certificate()) })
}

// crossSign gives the own mount the new root, and the cross certificate unless it has one.
func (a *authority) crossSign(bao *openbao.Client) {
	bundle := encode(a.successor().Certificate())
	if old := a.home(a.root); a.own(a.isCross) == nil && a.has(bao, old) {
		bundle += fmt.Sprint(bao.Make(openbao.Write(old.Path()+"/sign-self-issued", openbao.Fields{"certificate": bundle}))["certificate"])
	}
	bao.Make(openbao.Write(a.mount+"/issuers/import/cert", openbao.Fields{"pem_bundle": bundle}))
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
	return fleet.Union(nil, a.nextSigner(), a.nextRoot(), a.own(a.isCross))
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
		if c := a.signer().Certificate(); len(c.PermittedDNSDomains) > 0 && !a.switched() {
			limit = c
		}
		if all[a] = limit.PermittedDNSDomains; a.mount == r.fleet.PKI.Path {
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
