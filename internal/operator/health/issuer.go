// SPDX-License-Identifier: Apache-2.0

package health

import (
	"crypto/x509"
	"maps"
	"slices"
	"strings"
	"time"

	"funlab.casa/omen/internal/operator/openbao"
	"funlab.casa/omen/internal/operator/planner"
	"funlab.casa/omen/internal/operator/setup"
	"funlab.casa/omen/internal/shared/alarm"
	"funlab.casa/omen/internal/shared/joindoc"
	"funlab.casa/omen/internal/util/lists"
	"funlab.casa/omen/internal/util/termsafe"
	"funlab.casa/omen/internal/util/x509util"
	"funlab.casa/omen/issuer"
)

// crlWarningPeriod is the remaining validity below which a CRL causes a warning. With auto_rebuild,
// OpenBao rebuilds a CRL twelve hours before it expires.
const crlWarningPeriod = 6 * time.Hour

// checkIssuers checks each PKI mount that the join document names or that a host uses.
func (c *checker) checkIssuers() {
	hostsByMount := map[string][]*host{}
	published := map[string]*joindoc.Mount{}
	if c.current.Digest != "" {
		for _, mount := range c.current.PKIMounts() {
			hostsByMount[mount.Path] = nil
			published[mount.Path] = mount
		}
	}
	for _, h := range c.hosts {
		for _, mount := range c.MountsOf(h.Host) {
			hostsByMount[mount] = append(hostsByMount[mount], h)
		}
	}
	c.rootChecks = map[string]planner.RootCheck{}
	for _, mount := range slices.Sorted(maps.Keys(hostsByMount)) {
		chain := c.checkIssuer(mount, hostsByMount[mount])
		if chain == nil {
			continue
		}
		// The fleet no longer uses this mount, so the current join document lists no roots for it.
		if published[mount] == nil {
			roots := joindoc.Mount{Path: mount, Root: string(issuer.EncodeCertificates(lists.Filter(chain, x509util.IsSelfSignedCA)))}
			c.rootChecks[mount] = planner.NewRootCheck(roots, chain, c.current.Digest, c.KnownRoots)
			continue
		}
		if len(published[mount].RootsForChain(chain)) == 0 {
			c.addGlobalFinding(Problem, StepSign, hostsByMount[mount], "The default issuer of %s does not chain to a root that hosts trust.", mount).
				withHint(capitalize(setup.RootMismatchHint(mount)))
		}
		c.rootChecks[mount] = planner.NewRootCheck(*published[mount], chain, c.current.Digest, c.KnownRoots)
	}
	c.checkForeignRoots()
}

// checkForeignRoots finds roots that hosts trust, although no join document has them. It uses only the
// hosts' reports, because a host keeps such a root after OpenBao has stopped announcing it.
func (c *checker) checkForeignRoots() {
	if c.current.Digest == "" { // groupHosts reports this for the whole fleet
		return
	}
	known := slices.Concat(c.KnownRoots, planner.RootDigests(slices.Collect(maps.Values(c.Documents))...))
	for _, h := range c.hosts {
		for _, digest := range setup.ForeignRoots(h.Host.Host, known) {
			if slices.Contains(c.SecondCARoots[h.Name], digest) {
				note := c.add(NotChecked, StepSign, h.Name, "The host trusts the root with the SHA-256 %s, of a second CA from which it has a certificate.", digest)
				note.withHint(setup.RootOriginHint + ".").isNote = true
				continue
			}
			if len(c.KnownRoots) == 0 { // the token may not list the earlier join documents
				c.add(NotChecked, StepSign, h.Name, "The host trusts the root with the SHA-256 %s, and this token cannot tell whether it is an earlier root of the fleet.", digest).
					withHint("Use a token with the policy omen-status.")
				continue
			}
			c.add(Problem, StepSign, h.Name, "The host trusts the root with the SHA-256 %s, which has never belonged to the fleet.", digest).
				withHint(capitalize(setup.TrustedForeignRootHint) + ".")
		}
	}
}

// checkIssuer checks the default issuer of a mount. It returns the issuer's chain followed by the
// published roots, or nil if the mount cannot issue certificates.
func (c *checker) checkIssuer(mount string, hosts []*host) []*x509.Certificate {
	if !slices.Contains(c.Mounts, mount) {
		c.addGlobalFinding(Problem, StepSign, hosts, "The PKI mount %s is not mounted, or this token may not use it.", mount).
			withHint("If the mount was moved, move it back. If it was deleted, create it again.").withCommand(initCommand + " && " + applyCommand)
		return nil
	}
	if !c.isReadable(StepSign, hosts, "the issuers of "+mount, c.Issuers[mount].Err) {
		return nil
	}
	signer := c.Signer(mount)
	if signer == nil {
		c.reportNoIssuer(mount, c.Issuers[mount].Value, hosts)
		return nil
	}
	c.checkIssuerSettings(signer, hosts)
	c.checkChainExpiry(signer, hosts)
	c.checkCRLs(signer, hosts)
	return signer.Chain
}

func (c *checker) reportNoIssuer(mount string, cas []*openbao.CA, hosts []*host) {
	f := c.addGlobalFinding(Problem, StepSign, hosts, "The default issuer of %s is missing or has no key, so no certificates can be issued.", mount)
	usable := lists.Filter(cas, func(ca *openbao.CA) bool { return ca.KeyID != "" })
	switch len(usable) {
	case 0:
		f.withCommand(initCommand)
	case 1:
		f.withCommand(usable[0].MakeDefaultCommand())
	default:
		f.withHint("Set the field default in " + mount + "/config/issuers to the issuer that was in use.")
	}
}

func (c *checker) checkIssuerSettings(signer *openbao.CA, hosts []*host) {
	section := c.IssuerSettings[signer.Mount]
	switch settings := section.Value; {
	case !c.isReadable(StepSign, hosts, "the default issuer of "+signer.Mount, section.Err):
	case settings.Revoked:
		c.addGlobalFinding(Problem, StepSign, hosts, "The default issuer of %s is revoked.", signer.Mount).
			withHint("Delete it, and create a new issuer under the same root.").withCommand(termsafe.Command("bao", "delete", signer.Path()) + " && " + initCommand)
	case !strings.Contains(settings.Usage, "issuing-certificates"):
		c.addGlobalFinding(Problem, StepSign, hosts, "The default issuer of %s may not issue certificates.", signer.Mount).
			withCommand(termsafe.Command("bao", "patch", signer.Path(), "usage="+settings.Usage+",issuing-certificates"))
	}
}

// checkChainExpiry adds a finding for each CA in the issuer's chain that has expired or expires
// soon. During a CA rotation the chain also contains the old root, which is ignored once the issuer
// chains to the new root.
func (c *checker) checkChainExpiry(signer *openbao.CA, hosts []*host) {
	var longest time.Duration
	for _, h := range hosts {
		for _, cert := range h.Certificates {
			longest = max(longest, cert.PKIRole.MaxLifetime())
		}
	}
	for _, ca := range openbao.PathToRoot(signer.Chain) {
		remaining := ca.NotAfter.Sub(c.Time)
		switch {
		case remaining <= 0:
			f := c.addGlobalFinding(Problem, StepSign, hosts, "The CA %q of %s expired %s ago.", ca.Subject.CommonName, signer.Mount, alarm.FormatDuration(-remaining))
			switch successor := c.Successors[signer.Mount]; {
			case !c.isReadable(StepSign, hosts, "the other issuers of "+signer.Mount, successor.Err):
				f.withHint("The remedy depends on the mount's other issuers. Check again once omen can read them.")
			case successor.Value != nil:
				f.withHint(capitalize(successor.Value.Advice()) + ".").withCommand(successor.Value.MakeDefaultCommand() + " && " + initCommand)
			default:
				f.withHint("Run this command twice.").withCommand(replaceCommand)
			}
		case alarm.CALevel(ca.NotBefore, ca.NotAfter, c.Time, longest) != alarm.None:
			c.addGlobalFinding(Warning, StepSign, hosts, "The CA %q of %s expires in %s.", ca.Subject.CommonName, signer.Mount, alarm.FormatDuration(remaining)).
				withHint("If only the intermediate CA expires, you can renew it and keep the root. " +
					"A CA rotation creates a new root, in three stages. Run this command once for each stage. It tells you when to run it again.").withCommand(replaceCommand)
		}
	}
}

const replaceCommand = "omen ca replace"

// checkCRLs checks the CRL of each CA in the issuer's chain whose key is in OpenBao. Renewals do
// not need CRLs, but clients that check them reject every certificate once a CRL has expired.
func (c *checker) checkCRLs(signer *openbao.CA, hosts []*host) {
	path := openbao.PathToRoot(signer.Chain)
	for _, mount := range slices.Sorted(maps.Keys(c.Issuers)) {
		c.isReadable(StepSign, hosts, "the issuers of "+mount, c.Issuers[mount].Err)
		for _, ca := range c.Issuers[mount].Value {
			if ca.KeyID == "" || !slices.ContainsFunc(path, ca.Certificate().Equal) {
				continue
			}
			if crl := c.CRLs[ca.Path()]; c.isReadable(StepSign, hosts, "the CRL of "+mount, crl.Err) && crl.Value != nil {
				c.checkCRL(mount, crl.Value, signer, hosts)
			}
		}
	}
}

func (c *checker) checkCRL(mount string, crl *x509.RevocationList, signer *openbao.CA, hosts []*host) {
	if remaining := crl.NextUpdate.Sub(c.Time); remaining < min(crlWarningPeriod, crl.NextUpdate.Sub(crl.ThisUpdate)/12) {
		c.addGlobalFinding(Warning, StepSign, hosts, "The CRL of %s is not being renewed. Clients that check it reject all certificates after %s.",
			mount, termsafe.Time(crl.NextUpdate)).
			withCommand(termsafe.Command("bao", "write", mount+"/config/crl", "auto_rebuild=true", "expiry=72h") + " && " + termsafe.Command("bao", "read", mount+"/crl/rotate"))
	}
	for _, entry := range crl.RevokedCertificateEntries {
		if entry.SerialNumber.Cmp(signer.Certificate().SerialNumber) == 0 && mount != signer.Mount {
			c.addGlobalFinding(Warning, StepSign, hosts, "The default issuer of %s is on the CRL of %s. Clients that check it reject all certificates.", signer.Mount, mount).
				withHint("Delete the issuer, and create a new one under the same root.").withCommand(termsafe.Command("bao", "delete", signer.Path()) + " && " + initCommand)
		}
	}
}
