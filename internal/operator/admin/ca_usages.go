// SPDX-License-Identifier: Apache-2.0

package admin

import (
	"crypto/x509"
	"slices"
	"strings"

	"funlab.casa/omen/internal/shared/pkirole"
)

// usagesField sets the extended key usages of a new CA.
const usagesField = "ext_key_usage"

// OpenBao's names of the extended key usages for TLS.
const (
	serverAuth = "ServerAuth"
	clientAuth = "ClientAuth"
)

// tlsUsages limits a root to TLS. With only name constraints, it could still sign for S/MIME and code.
func tlsUsages() []string { return []string{serverAuth, clientAuth} }

// usagesOfNewRoot returns the extended key usages for the successor of a root, or nil for no limit.
// A root that has a limit passes it on. A root without one gets a successor for TLS only, unless
// the mount also issues other certificates, which clients would then refuse.
func (r *Replacement) usagesOfNewRoot(a *authority) []string {
	if inherited, _ := tlsUsagesOf(a.root); len(inherited) > 0 {
		return inherited
	}
	roles := r.bao.Roles([]string{a.mount}, func(string) bool { return true })
	if idx := slices.IndexFunc(roles, issuesBeyondTLS); idx >= 0 {
		r.note("the new root is not limited to TLS, because %s issues certificates for other uses", roles[idx].Path())
		return nil
	}
	return tlsUsages()
}

// tlsUsagesOf returns the TLS usages that a CA is limited to, and whether it lists no others.
func tlsUsagesOf(ca *x509.Certificate) (usages []string, onlyTLS bool) {
	if slices.Contains(ca.ExtKeyUsage, x509.ExtKeyUsageServerAuth) {
		usages = append(usages, serverAuth)
	}
	if slices.Contains(ca.ExtKeyUsage, x509.ExtKeyUsageClientAuth) {
		usages = append(usages, clientAuth)
	}
	return usages, len(usages) == len(ca.ExtKeyUsage)+len(ca.UnknownExtKeyUsage)
}

// issuesBeyondTLS reports whether a PKI role issues certificates for uses other than TLS.
func issuesBeyondTLS(role *pkirole.Role) bool {
	oids, _ := role.Fields["ext_key_usage_oids"].([]any)
	if len(oids) > 0 || role.Fields["code_signing_flag"] == true || role.Fields["email_protection_flag"] == true {
		return true
	}
	usages, _ := role.Fields[usagesField].([]any)
	if len(usages) == 0 {
		return !role.Server && !role.Client // without any usage, a certificate is good for all
	}
	return slices.ContainsFunc(usages, func(usage any) bool {
		name, _ := usage.(string)
		return !strings.EqualFold(name, serverAuth) && !strings.EqualFold(name, clientAuth)
	})
}
