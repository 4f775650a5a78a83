// SPDX-License-Identifier: Apache-2.0

package setup

import (
	"cmp"
	"crypto/x509"
	"fmt"
	"net/netip"
	"slices"
	"strconv"
	"strings"
	"time"

	"funlab.casa/omen/internal/operator/openbao"
	"funlab.casa/omen/internal/util/lists"
	"funlab.casa/omen/internal/util/x509util"
)

// planAnnounce plans to create and sign the new CAs, and to announce them to the hosts. The join
// document is published before the chains change, so that no host trusts a root that the join
// document does not list.
func (r *Rotation) planAnnounce() {
	r.findNewRoots()
	if r.Bao.Err() != nil {
		return
	}
	r.IsNew = !slices.ContainsFunc(r.authorities, func(a *authority) bool { return a.next != nil })
	permitted := r.nextPermittedDomains()
	pending := lists.Filter(r.authorities, func(a *authority) bool { return !a.hasSwitched() || r.mustKeepAnnouncing(a) })
	r.planNewRoots(pending, permitted)
	for _, a := range pending {
		if a.issuerWithKey(a.root) == nil && a.crossCert() == nil {
			r.awaitOfflineSignature(a)
			return
		}
	}
	for _, a := range pending {
		r.planNextCAs(a)
	}
	if slices.ContainsFunc(pending, func(a *authority) bool { return !a.isPublished() }) {
		r.planPublish("publish a join document that lists the old and the new roots", (*authority).bothRootsPEM)
	}
	for _, a := range pending {
		if !a.isAnnounced() {
			r.addCAStep(a, "announce the new CA to hosts by adding it to the chain of "+a.mount, a.announce)
		}
	}
}

// mustKeepAnnouncing reports whether a CA must keep announcing its new root after it has switched
// to that root. This is the case while some host has not picked the root up. The announce stage
// then replaces any cross certificate that lacks the serial number [issuer.CrossSerial].
func (r *Rotation) mustKeepAnnouncing(a *authority) bool {
	return a.findInMount(a.isCrossCert) != nil && r.hasLaggingHost(a)
}

func (a *authority) bothRootsPEM() string { return x509util.EncodePEM(a.root, a.next) }

// isPublished reports whether the current join document lists the new root.
func (a *authority) isPublished() bool {
	return a.next != nil && a.next.Equal(a.roots[len(a.roots)-1])
}

// addCAStep adds a step that depends on CAs created by earlier steps. The step reloads the issuers
// before it calls work.
func (r *Rotation) addCAStep(a *authority, description string, work func(*openbao.Client)) {
	r.Add(description).Action = func(bao *openbao.Client) error {
		a.read(bao)
		if a.requireCAs(bao, a.signer(), a.nextRootIssuer()) {
			work(bao)
		}
		return bao.Err()
	}
}

// requireCAs records an error if any of the given CAs is nil. It returns true if the client has no
// error.
func (a *authority) requireCAs(bao *openbao.Client, cas ...*openbao.CA) bool {
	if slices.Contains(cas, nil) {
		bao.Failf("", "a CA of %s has disappeared from OpenBao during the rotation", a.mount)
	}
	return bao.Err() == nil
}

// planNextCAs adds the steps that create the cross certificate and the issuing CA under the new
// root.
func (r *Rotation) planNextCAs(a *authority) {
	if a.next != nil { // planNewRoots pins the defaults if it creates the root
		r.pinDefaultIssuers(a)
	}
	if a.crossCert() == nil || a.importedNextRoot() == nil {
		name := fmt.Sprintf("%q", nextCommonName(a.root))
		if next := a.nextRootIssuer(); next != nil {
			name = fmt.Sprintf("%q in %s (SHA-256 %s)", x509util.CommonName(a.next), next.Mount, x509util.Fingerprint(a.next))
		}
		r.addCAStep(a, fmt.Sprintf("use %q to cross-sign %s, so that hosts trust it", x509util.CommonName(a.root), name), a.crossSign)
	}
	if !a.rootIsSigner() && a.nextSigner() == nil {
		r.addCAStep(a, fmt.Sprintf("create the intermediate CA %q in %s, under the new root", nextCommonName(a.signer().Certificate()), a.mount), a.createSigner)
	}
	if isExpired(a.root) && !a.isAnnounced() {
		r.Notef(`%q has expired, so no host will accept its successor. Every host must join again after this step: see "omen join-command --help"`, x509util.CommonName(a.root))
	}
}

// pinDefaultIssuers turns off default_follows_latest_issuer, so that a new CA does not start
// issuing as soon as it is created.
func (r *Rotation) pinDefaultIssuers(a *authority) {
	for _, mount := range lists.Union([]string{a.mount}, cmp.Or(a.issuerWithKey(a.root), a.signer()).Mount) {
		const field = "default_follows_latest_issuer"
		if config := r.Bao.Read(mount + "/config/issuers"); config[field] == true {
			r.Add("turn off "+field+" in "+mount, openbao.Write(mount+"/config/issuers", openbao.Fields{"default": config["default"], field: false}))
		}
	}
}

func dateInYears(n int) string {
	return time.Now().UTC().AddDate(n, 0, 0).Format("2006-01-02T15:04:05Z")
}

// nextCommonName returns the CA's common name with its trailing number incremented. A name without a
// number gets the suffix " 2".
func nextCommonName(c *x509.Certificate) string {
	name := cmp.Or(c.Subject.CommonName, "Omen CA")
	if idx := strings.LastIndex(name, " "); idx >= 0 {
		if n, err := strconv.ParseUint(name[idx+1:], 10, 32); err == nil {
			return fmt.Sprint(name[:idx+1], n+1)
		}
	}
	return name + " 2"
}

// importedNextRoot returns the copy of the new root in the issuing mount, or nil if it is not
// imported yet.
func (a *authority) importedNextRoot() *openbao.CA {
	next := a.nextRootIssuer()
	return a.findInMount(func(ca *openbao.CA) bool { return next != nil && ca.Certificate().Equal(next.Certificate()) })
}

// createSigner creates the intermediate CA under the new root. An interruption can leave a key
// without an issuer.
func (a *authority) createSigner(bao *openbao.Client) {
	next := a.nextRootIssuer()
	name := nextCommonName(a.signer().Certificate())
	request := bao.Apply(openbao.Write(a.mount+"/intermediate/generate/internal", openbao.Fields{"common_name": name, "key_type": "ec", "key_bits": 256}))
	fields := openbao.Fields{"csr": request["csr"], "common_name": name, "not_after": dateInYears(5), "max_path_length": 0}
	signed := bao.Apply(openbao.Write(next.Path()+"/sign-intermediate", withPermittedDomains(next.Certificate().PermittedDNSDomains, fields)))
	bao.Apply(openbao.Write(a.mount+"/intermediate/set-signed", openbao.Fields{"certificate": signed["certificate"]}))
}

// announcedCAs returns the new CAs that hosts must see in the mount's chain. The entry of a CA that
// does not exist yet is nil.
//
// The cross certificate comes before the new root. OpenSSL follows the first issuer that a server
// sends, so a client that trusts only the old root would stop at the self-signed new root.
func (a *authority) announcedCAs() []*openbao.CA {
	return lists.Union(nil, a.nextSigner(), a.crossCert(), a.importedNextRoot())
}

func (a *authority) isAnnounced() bool {
	return !slices.ContainsFunc(a.announcedCAs(), func(ca *openbao.CA) bool {
		return ca == nil || !slices.ContainsFunc(a.signer().Chain, ca.Certificate().Equal)
	})
}

// announce adds the new CAs to the chain of the old issuing CA, which announces them to hosts. That
// is its last write.
//
// First, it adds the old chain to the chain of the new CA. A host that joins later needs the old CA,
// and Keylime's Rust agent does not send it. A client that uses ca_chain as its CA file needs the old root.
func (a *authority) announce(bao *openbao.Client) {
	old := a.signer()
	added := a.announcedCAs()
	if !a.requireCAs(bao, added...) {
		return
	}
	// Cap each certificate's expiry at that of its CA, as "omen init" does for the original CA.
	for _, ca := range lists.Filter(added, func(ca *openbao.CA) bool { return ca.KeyID != "" }) {
		bao.Apply(openbao.Patch(ca.Path(), openbao.Fields{"leaf_not_after_behavior": "truncate"}))
	}
	oldChain := a.issuersOf(old.Chain)
	bao.Apply(manualChainChange(lists.Union(added, oldChain...)))
	if old != a.nextSigner() {
		bao.Apply(manualChainChange(lists.Union(oldChain, added...)))
	}
}

// issuersOf returns the issuers of the issuing mount that hold the certificates of chain, in its order.
func (a *authority) issuersOf(chain []*x509.Certificate) (cas []*openbao.CA) {
	for _, c := range chain {
		if ca := a.findInMount(func(ca *openbao.CA) bool { return ca.Certificate().Equal(c) }); ca != nil {
			cas = lists.Union(cas, ca)
		}
	}
	return cas
}

// planChainOrder adds the step that moves the cross certificate before the new root, if an earlier
// release has started the rotation. It skips a root that issues certificates itself, because OpenBao
// starts every chain with the issuer.
func (r *Rotation) planChainOrder(a *authority) {
	announced := a.announcedCAs()
	if a.rootIsSigner() || slices.Contains(announced, nil) {
		return
	}
	chain := a.issuersOf(slices.Concat(a.nextSigner().Chain, a.roots))
	if slices.Index(chain, a.crossCert()) > slices.Index(chain, a.importedNextRoot()) {
		r.Add("reorder the chain of "+a.mount+", so that clients that trust only the old root accept it", manualChainChange(lists.Union(announced, chain...)))
	}
}

// manualChainChange returns the change that sets the manual chain of cas[0] to cas. OpenBao sends that chain
// with each certificate that the CA issues.
func manualChainChange(cas []*openbao.CA) openbao.Change {
	var ids []string
	for _, ca := range cas {
		ids = append(ids, ca.ID)
	}
	return openbao.Patch(cas[0].Path(), openbao.Fields{"manual_chain": ids})
}

// nextPermittedDomains returns the name constraints for each new root. It copies the constraints of
// the old CA, unless the operator has chosen domains for the host CA.
//
// It records an error if the new constraints are wider than the old ones, because hosts would
// reject such a root. It also fails if they exclude a name that is in use.
func (r *Rotation) nextPermittedDomains() map[*authority][]string {
	domains := map[*authority][]string{}
	for _, a := range r.authorities {
		source := a.root
		signer := a.signer().Certificate()
		narrower := len(signer.PermittedDNSDomains) > 0 && len(namesOutsideDomains(signer.PermittedDNSDomains, a.root.PermittedDNSDomains)) == 0
		if narrower && !a.hasSwitched() {
			source = signer
		}
		domains[a] = source.PermittedDNSDomains
		if a.mount == r.fleet.PKI.Path {
			domains[a] = r.requestedDomains(a, source)
		}
		if !a.hasSwitched() && !lists.SameSet(domains[a], source.PermittedDNSDomains) {
			r.checkRoleNames(a, domains[a])
		}
	}
	return domains
}

func (r *Rotation) requestedDomains(a *authority, old *x509.Certificate) []string {
	requested := permittedDomainsFor(r.opts.Domains, old)
	if next := a.nextRootIssuer(); next != nil {
		existing := next.Certificate().PermittedDNSDomains
		if len(requested) > 0 && !lists.SameSet(requested, existing) {
			r.Bao.Failf("finish this rotation without --domain, then start another one",
				"the new root %q already exists and is valid for %s", x509util.CommonName(next.Certificate()), describeConstraints(existing))
		}
		return existing
	}
	if extra := namesOutsideDomains(requested, old.PermittedDNSDomains); len(extra) > 0 {
		r.Bao.Failf(widerDomainsHint(r.Bao, a.mount, old.PermittedDNSDomains, r.opts.Domains), "%q is valid for %s, and hosts refuse a new root that is also valid for %s",
			x509util.CommonName(old), describeConstraints(old.PermittedDNSDomains), strings.Join(extra, ", "))
	}
	if len(requested) == 0 {
		return old.PermittedDNSDomains
	}
	return requested
}

// checkRoleNames records an error if the name constraints exclude a name of a PKI role. OpenBao
// would still sign that name, but every client would reject the certificate.
func (r *Rotation) checkRoleNames(a *authority, permitted []string) {
	for _, role := range allRoles(r.Bao, a.mount) {
		names := lists.Filter(role.Domains, func(name string) bool {
			_, err := netip.ParseAddr(name)
			return err != nil
		})
		if excluded := namesOutsideDomains(names, permitted); len(excluded) > 0 {
			hint := `remove that name from fleet.toml and run "omen apply --prune", or change the role`
			if a.nextRootIssuer() == nil {
				hint = "add the name's domain with another --domain flag. Alternatively, " + hint
			}
			r.Bao.Failf(hint, "%s signs %s, but the new root is valid for %s", role.Path(), strings.Join(excluded, ", "), describeConstraints(permitted))
		}
		if role.AllowAnyName {
			r.Notef("%s signs any name, but clients will refuse names outside %s", role.Path(), strings.Join(permitted, ", "))
		}
	}
}
