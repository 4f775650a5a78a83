// SPDX-License-Identifier: Apache-2.0

package health

import (
	"crypto/tls"
	"crypto/x509"
	"errors"
	"slices"
	"strings"

	"funlab.casa/omen/internal/operator/openbao"
	"funlab.casa/omen/internal/operator/runline"
	"funlab.casa/omen/internal/operator/snapshot"
	"funlab.casa/omen/internal/shared/alarm"
)

// checkListeners checks every published address.
func (c *checker) checkListeners() {
	for _, d := range c.documents {
		results := c.Listeners[d.digest]
		level := Problem
		if slices.ContainsFunc(results, snapshot.Probe.IsUsable) {
			level = Warning // hosts can fail over to another address
		}
		for _, result := range results {
			c.checkListener(d, result, level)
			c.checkPinnedListener(d, result)
		}
	}
	if len(c.documents) == 0 {
		for _, chain := range c.OwnChains {
			c.checkListenerExpiry(c.hosts, c.Address, chain)
		}
	}
}

// checkListener adds the findings for one address. If hosts cannot use the address, the finding has
// the given level.
func (c *checker) checkListener(d *document, r snapshot.Probe, level Level) {
	invalid, isInvalid := errors.AsType[x509.CertificateInvalidError](r.Err)
	wrongName, isWrongName := errors.AsType[x509.HostnameError](r.Err)
	switch {
	case r.IsUsable():
		c.checkListenerExpiry(d.hosts, r.Address, r.Chain)
		if r.LoopbackOnly {
			f := c.addGlobalFinding(NotChecked, StepConnect, d.hosts, "%s responds only on this machine's loopback interface, so other machines may be unable to reach it.", r.Address).
				withHint("Check address in OpenBao's listener stanza. If you use a tunnel, check from another machine.")
			f.isNote = c.HasAllHosts && len(c.hosts) <= 1 // a single host may be this machine
		}
	case r.Err == nil:
		c.addGlobalFinding(level, StepConnect, d.hosts, "The node at %s is sealed.", r.Address).withHint("Unseal it. If it uses auto-unseal, its log says why it is sealed.")
	case isInvalid && invalid.Reason == x509.Expired:
		c.addGlobalFinding(level, StepConnect, d.hosts, "The listener certificate at %s has expired, or is not valid yet.", r.Address).
			withHint(capitalize(openbao.ValidityHint(invalid.Cert)))
	case isWrongName:
		c.addGlobalFinding(level, StepConnect, d.hosts, "The listener certificate at %s is not valid for %s.", r.Address, wrongName.Host).
			withHint(capitalize(openbao.PublishedAddressHint(wrongName)))
	case errors.As(r.Err, new(*tls.CertificateVerificationError)) && d.digest == c.current.Digest:
		c.addGlobalFinding(level, StepConnect, d.hosts, "The listener certificate at %s is not accepted by the CAs that hosts trust: %v.", r.Address, errors.Unwrap(r.Err)).
			withHint("If you replaced the certificate or its CA, put only its root CA into BAO_CACERT, and publish it.").withCommand(runline.InitAndApply())
	case errors.As(r.Err, new(*tls.CertificateVerificationError)):
		c.addGlobalFinding(level, StepConnect, d.hosts, "The listener certificate at %s is from a CA that some hosts have not received.", r.Address).withCommand(runline.Apply())
	// crypto/tls does not export the error type for alerts from the peer.
	case strings.Contains(r.Err.Error(), "tls: "):
		c.addGlobalFinding(level, StepConnect, d.hosts, "The listener at %s refuses connections from hosts: %v.", r.Address, r.Err).
			withHint("Hosts need TLS 1.3, and have no client certificate. Check tls_max_version and tls_require_and_verify_client_cert.")
	case errors.Is(r.Err, openbao.ErrNotOpenBao):
		c.addGlobalFinding(level, StepConnect, d.hosts, "The address %s does not work: %v.", r.Address, r.Err).withHint("Check the proxy or load balancer at that address.")
	case c.isWithdrawn(r.Address):
		c.addGlobalFinding(NotChecked, StepConnect, d.hosts, "Some hosts still have the address %s, which is no longer published, and does not work from this machine.", r.Address).
			withCommand(runline.Apply())
	default:
		c.addGlobalFinding(NotChecked, StepConnect, d.hosts, "This machine cannot reach the published address %s: %v.", r.Address, r.Err).
			withHint(`Check from a machine that can reach it. If the address is obsolete, publish the current ones with "omen init --address".`)
	}
}

// checkPinnedListener reports a listener that hosts verify only by its own certificate.
func (c *checker) checkPinnedListener(d *document, r snapshot.Probe) {
	if !openbao.IsPinned(r.Chain) {
		return
	}
	const message = "Hosts trust the listener certificate at %s itself, but not its CA %q. They stop renewing when that certificate is renewed."
	f := c.addGlobalFinding(Problem, StepConnect, d.hosts, message, r.Address, r.Chain[0].Issuer.CommonName)
	isStillPublished := slices.ContainsFunc(c.Listeners[c.current.Digest], func(p snapshot.Probe) bool { return openbao.IsPinned(p.Chain) })
	if isStillPublished {
		f.withHint(`Put the root CA of that certificate into a file. Then run "omen init --listener-ca FILE" and "omen apply".`)
		return
	}
	f.withCommand(runline.Apply())
}

// isWithdrawn reports whether the current join document is known, and lacks an address.
func (c *checker) isWithdrawn(address string) bool {
	return c.current.Digest != "" && !slices.Contains(c.current.Addresses, address)
}

func (c *checker) checkListenerExpiry(hosts []*host, address string, chain []*x509.Certificate) {
	for i, cert := range chain {
		if alarm.ListenerLevel(cert.NotBefore, cert.NotAfter, c.Time) == alarm.None {
			continue
		}
		remaining := alarm.FormatDuration(cert.NotAfter.Sub(c.Time))
		if i == 0 {
			c.addGlobalFinding(Warning, StepConnect, hosts, "The listener certificate at %s expires in %s. Hosts cannot renew after that.", address, remaining).
				withHint("Renew it, and send OpenBao a SIGHUP to load the new certificate.")
			continue
		}
		c.addGlobalFinding(Warning, StepConnect, hosts, "The listener CA %q expires in %s. Hosts cannot renew after that.", cert.Subject.CommonName, remaining).
			withHint(`Publish the next CA with "omen init --listener-ca FILE", and run "omen apply". Then replace the listener certificate.`)
	}
}
