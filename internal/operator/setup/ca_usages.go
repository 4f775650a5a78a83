// SPDX-License-Identifier: Apache-2.0

package setup

import (
	"crypto/x509"
	"slices"
	"strings"

	"funlab.casa/omen/internal/shared/pkirole"
)

// extKeyUsageField is the request field that sets the extended key usages of a new CA.
const extKeyUsageField = "ext_key_usage"

// OpenBao's names for the TLS extended key usages.
const (
	serverAuth = "ServerAuth"
	clientAuth = "ClientAuth"
)

// tlsUsages returns the extended key usages that restrict a root to TLS. With only name
// constraints, the root could still sign S/MIME and code signing certificates.
func tlsUsages() []string { return []string{serverAuth, clientAuth} }

// usagesOfNewRoot returns the extended key usages for a new root, or nil for no restriction. The
// new root inherits the usages of the old root. If the old root is unrestricted, the new root is
// restricted to TLS. The exception is a mount that also issues non-TLS certificates, because
// clients would reject those under a TLS-only root.
func (r *Rotation) usagesOfNewRoot(a *authority) []string {
	if inherited, _ := tlsUsagesOf(a.root); len(inherited) > 0 {
		return inherited
	}
	roles := allRoles(r.Bao, a.mount)
	if idx := slices.IndexFunc(roles, issuesNonTLSCertificates); idx >= 0 {
		r.Notef("the new root is not limited to TLS, because %s issues certificates for other uses", roles[idx].Path())
		return nil
	}
	return tlsUsages()
}

// tlsUsagesOf returns the TLS usages that a CA lists, and whether it lists no other usages.
func tlsUsagesOf(ca *x509.Certificate) (usages []string, onlyTLS bool) {
	if slices.Contains(ca.ExtKeyUsage, x509.ExtKeyUsageServerAuth) {
		usages = append(usages, serverAuth)
	}
	if slices.Contains(ca.ExtKeyUsage, x509.ExtKeyUsageClientAuth) {
		usages = append(usages, clientAuth)
	}
	return usages, len(usages) == len(ca.ExtKeyUsage)+len(ca.UnknownExtKeyUsage)
}

// issuesNonTLSCertificates reports whether a PKI role issues certificates for purposes other than TLS.
func issuesNonTLSCertificates(role *pkirole.Role) bool {
	oids, _ := role.Fields["ext_key_usage_oids"].([]any)
	if len(oids) > 0 || role.Fields["code_signing_flag"] == true || role.Fields["email_protection_flag"] == true {
		return true
	}
	usages, _ := role.Fields[extKeyUsageField].([]any)
	if len(usages) == 0 {
		// A certificate without extended key usages is valid for any purpose.
		return !role.Server && !role.Client
	}
	return slices.ContainsFunc(usages, func(usage any) bool {
		name, _ := usage.(string)
		return !strings.EqualFold(name, serverAuth) && !strings.EqualFold(name, clientAuth)
	})
}
