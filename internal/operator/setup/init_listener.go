// SPDX-License-Identifier: Apache-2.0

package setup

import (
	"bytes"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"slices"
	"time"

	"funlab.casa/omen/internal/operator/openbao"
	"funlab.casa/omen/internal/shared/alarm"
	"funlab.casa/omen/internal/util/pemutil"
	"funlab.casa/omen/internal/util/termsafe"
	"funlab.casa/omen/internal/util/x509util"
)

// maxListenerCAs keeps --listener-ca from publishing a whole system CA bundle by mistake.
const maxListenerCAs = 8

// serverCA returns the PEM-encoded CAs that hosts use to verify OpenBao's listener. The result
// consists of the CAs in use and those given with --listener-ca. Without that flag, the published
// CAs stay. That way, running "omen init" again does not withdraw
// a CA that was published in advance.
func (i *initializer) serverCA() string {
	var cas []*x509.Certificate
	for _, chain := range i.listenerChains {
		cas = append(cas, chain[len(chain)-1])
	}
	published := i.current.ServerCAs()
	if i.opts.ListenerCAs == "" && len(x509util.Subtract(cas, published)) == 0 {
		return i.current.ServerCA
	}
	if i.opts.ListenerCAs == "" {
		for _, ca := range slices.DeleteFunc(x509util.Subtract(published, cas), isExpired) {
			i.Notef(`hosts keep trusting the unused listener CA %q. To withdraw it, run "omen init --listener-ca FILE" with only the CAs to keep`, x509util.CommonName(ca))
			cas = append(cas, ca)
		}
	}
	cas = append(cas, i.listenerCAsFromFlag()...)
	slices.SortFunc(cas, func(a, b *x509.Certificate) int { return bytes.Compare(a.Raw, b.Raw) })
	cas = slices.CompactFunc(cas, (*x509.Certificate).Equal)
	if len(published) > 0 {
		i.noteListenerCAs(published, cas)
	}
	return x509util.EncodePEM(cas...)
}

// chainsForHosts returns the chains by which hosts are to verify the listener at an address. If BAO_CACERT has
// the listener's own certificate, as certbot's fullchain.pem does, the CA must come from --listener-ca or be
// published already. Hosts that trusted only the certificate would all fail at its next renewal.
func (i *initializer) chainsForHosts(address string, connection tls.ConnectionState) [][]*x509.Certificate {
	if !slices.ContainsFunc(connection.VerifiedChains, openbao.IsPinned) {
		return connection.VerifiedChains
	}
	published := i.current.ServerCAs()
	for _, cas := range [][]*x509.Certificate{i.listenerCAsFromFlag(), published} {
		if chains := openbao.ChainsToCAs(connection.PeerCertificates, cas); len(chains) > 0 {
			return chains
		}
	}
	leaf := connection.PeerCertificates[0]
	if !slices.ContainsFunc(published, leaf.Equal) { // "omen status" reports a published leaf, which must not block other repairs
		i.Bao.Failf("put the root CA of that certificate into a file, and run the same command again with --listener-ca FILE. "+
			"The listener must send any intermediate CA, from its tls_cert_file",
			"BAO_CACERT has the certificate of the listener at %s instead of its root CA, so hosts would stop renewing when %q renews that certificate",
			address, leaf.Issuer.CommonName)
	}
	return connection.VerifiedChains
}

// listenerCAsFromFlag parses and validates the certificates given with --listener-ca.
func (i *initializer) listenerCAsFromFlag() []*x509.Certificate {
	if i.opts.ListenerCAs == "" {
		return nil
	}
	bao := i.Bao.WithErrorPrefix("read the file of --listener-ca")
	cas, err := pemutil.ParseCertificates([]byte(i.opts.ListenerCAs))
	bao.Fail(err)
	if len(cas) > maxListenerCAs {
		bao.Fail(fmt.Errorf("it has %d certificates, but at most %d are allowed", len(cas), maxListenerCAs))
	}
	for _, ca := range cas {
		if !ca.IsCA && !x509util.IsSelfSigned(ca) {
			bao.Fail(fmt.Errorf("%q is not a CA. Use the certificate of its issuer, %q", x509util.CommonName(ca), ca.Issuer.CommonName))
		}
		if isExpired(ca) {
			bao.Fail(fmt.Errorf("%q has expired", x509util.CommonName(ca)))
		}
	}
	return cas
}

// noteListenerCAs adds notes that describe how the published listener CAs change, and what the
// operator must do next.
func (i *initializer) noteListenerCAs(before, after []*x509.Certificate) {
	added := x509util.Subtract(after, before)
	removed := x509util.Subtract(before, after)
	for _, ca := range added {
		i.Notef("hosts will trust the listener CA %q (SHA-256 %s)", x509util.CommonName(ca), x509util.Fingerprint(ca))
	}
	for _, ca := range removed {
		i.Notef("hosts will no longer trust the listener CA %q (SHA-256 %s)", x509util.CommonName(ca), x509util.Fingerprint(ca))
	}
	if len(added)+len(removed) > 0 {
		i.Notef(`hosts do not pick up this change by themselves. Run "omen apply" next`)
	}
	if len(added) > 0 && i.server.Seal == "shamir" {
		i.Notef(`auto-unseal keeps its own copy of the listener's CAs. If a node uses it, run "omen status" on that node as root`)
	}
}

// DescribeListenerExpiry returns a note for each certificate in the listener's chains that expires
// soon. Unlike "omen status", it also includes certificates that are renewed daily.
func DescribeListenerExpiry(chains [][]*x509.Certificate) (notes []string) {
	for _, c := range slices.Concat(chains...) {
		note := fmt.Sprintf("%q, in the certificate chain of OpenBao's listener, expires at %s. No host can renew after that",
			x509util.CommonName(c), termsafe.Time(c.NotAfter))
		if time.Until(c.NotAfter) <= alarm.ListenerWarningThreshold && !slices.Contains(notes, note) {
			notes = append(notes, note)
		}
	}
	return notes
}

// checkListeners records an error if OpenBao's listener uses a short-lived certificate from one of
// its own PKI mounts. Only a running OpenBao can renew such a certificate, so it could expire
// during a weekend outage and prevent all logins.
func (i *initializer) checkListeners() {
	const minLifetime = 30 * 24 * time.Hour
	i.Notes = append(i.Notes, DescribeListenerExpiry(i.listenerChains)...)
	for _, chain := range i.listenerChains {
		leaf := chain[0]
		for path, ca := range i.defaultChains {
			if lifetime := leaf.NotAfter.Sub(leaf.NotBefore); lifetime < minLifetime && leaf.CheckSignatureFrom(ca[0]) == nil {
				i.Bao.Failf("give the listener a certificate that is valid for months, from this CA or another one. Do not let omen-agent renew it",
					"OpenBao's listener certificate (%s) comes from its own mount %s and is valid for only %s. "+
						"If OpenBao is down for longer than that, no host can log in", leaf.Subject, path, lifetime)
			}
		}
	}
}
