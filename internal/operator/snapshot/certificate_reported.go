// SPDX-License-Identifier: Apache-2.0

package snapshot

import (
	"crypto/x509"
	"slices"
	"sync"

	"funlab.casa/omen/internal/operator/condition"
	"funlab.casa/omen/internal/operator/openbao"
	"funlab.casa/omen/internal/shared/pkirole"
)

// A certificateRef is a serial number that a host reports, and the PKI mount that should store it.
type certificateRef struct{ host, mount, serial string }

// A storedCertificate is OpenBao's record of a certificate.
type storedCertificate struct {
	cert    *x509.Certificate
	revoked bool
}

// listedCertificates holds the certificates that OpenBao lists as valid. The keys have no host.
type listedCertificates map[certificateRef]openbao.IssuedCertificate

// find returns a certificate's DNS names and validity, or nil if the caller must read the certificate. The
// list omits IP addresses, so it suffices only for a role that allows none. It does not suffice for a
// certificate with a foreign name either, whose owner depends on all of its names.
func (l listedCertificates) find(role *pkirole.Role, serial string) *x509.Certificate {
	issued := l[certificateRef{mount: role.Mount, serial: serial}]
	if len(issued.DNSNames) == 0 || role.AllowIPSANs || !allowsAllNames(role, issued.DNSNames) {
		return nil
	}
	return &x509.Certificate{DNSNames: issued.DNSNames, NotBefore: issued.NotBefore, NotAfter: issued.NotAfter}
}

// lookUpReported reads reported certificates in parallel. The result omits those that OpenBao does not store.
func lookUpReported(bao *openbao.Client, refs []certificateRef) map[certificateRef]storedCertificate {
	hostOf := func(ref certificateRef) string { return ref.host }
	results := openbao.ParallelMapHosts(bao, "certificates", refs, hostOf, func(ref certificateRef) (s storedCertificate) {
		s.cert, s.revoked = bao.CertificateStatus(ref.mount, ref.serial)
		return s
	})
	found := map[certificateRef]storedCertificate{}
	for i, result := range results {
		if result.cert != nil {
			found[refs[i]] = result
		}
	}
	return found
}

// reportResolver attributes the certificates whose serial numbers hosts report. A host can report any
// serial number, and OpenBao does not record who requested a certificate, so ownership is inferred
// from the certificate's names.
type reportResolver struct {
	// roles lazily reads the PKI roles of all hosts. They are needed only if a certificate does not
	// match the role that it was reported for.
	roles func() []*pkirole.Role
}

func newReportResolver(bao *openbao.Client) *reportResolver {
	roles := sync.OnceValue(func() []*pkirole.Role {
		return bao.Child().Roles(bao.PKIMounts, func(string) bool { return true })
	})
	return &reportResolver{roles: roles}
}

// belongsTo reports whether cert really belongs to the host that reported it for the given PKI
// role. The role must allow at least one of the certificate's names. The other names may have been
// removed from the role since the certificate was issued. Such a partial match counts only if no
// other host's role lists all of the names.
func (r *reportResolver) belongsTo(role *pkirole.Role, cert *x509.Certificate) bool {
	names := condition.ContentOf(cert).Names
	if !slices.ContainsFunc(names, role.AllowsName) {
		return false
	}
	if allowsAllNames(role, names) {
		return true
	}
	return !slices.ContainsFunc(r.roles(), func(other *pkirole.Role) bool {
		return other.Mount == role.Mount && other.Host() != role.Host() && len(other.BroadGrants()) == 0 && allowsAllNames(other, names)
	})
}

func allowsAllNames(role *pkirole.Role, names []string) bool {
	return !slices.ContainsFunc(names, func(name string) bool { return !role.AllowsName(name) })
}
