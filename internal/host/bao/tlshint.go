// SPDX-License-Identifier: Apache-2.0

package bao

import (
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"strings"
	"time"

	"funlab.casa/omen/internal/util/dial"
	"funlab.casa/omen/internal/util/termsafe"
	"funlab.casa/omen/internal/util/x509util"
)

// configOrigin records where the addresses and TLS settings of a client were configured, for use in
// hints.
type configOrigin struct {
	file       string // path of agent.toml, or "" if unknown
	caFile     string
	serverName string // value of tls_server_name
	joined     bool
}

// invalidReason identifies why OpenBao's TLS certificate is invalid.
type invalidReason int

const (
	reasonOther invalidReason = iota
	reasonExpired
	reasonNotYetValid
	reasonCAValidity // a CA in the chain has expired or is not valid yet
	reasonHostname
)

// invalidCertificate describes an OpenBao TLS certificate that failed verification.
type invalidCertificate struct {
	reason        invalidReason
	validityBound time.Time // NotAfter if expired, or NotBefore if not yet valid
	now           time.Time
	hostnameErr   x509.HostnameError
}

// classifyInvalidCertificate determines why verification failed. It returns nil if the reason is an
// unknown CA.
func classifyInvalidCertificate(verifyErr *tls.CertificateVerificationError, now time.Time) *invalidCertificate {
	err := verifyErr.Err
	if errors.As(err, new(x509.UnknownAuthorityError)) {
		return nil
	}
	if hostnameErr, ok := errors.AsType[x509.HostnameError](err); ok {
		return &invalidCertificate{reason: reasonHostname, hostnameErr: hostnameErr}
	}
	invalidErr, ok := errors.AsType[x509.CertificateInvalidError](err)
	switch {
	case !ok || invalidErr.Reason != x509.Expired:
		return &invalidCertificate{reason: reasonOther}
	case !invalidErr.Cert.Equal(verifyErr.UnverifiedCertificates[0]):
		return &invalidCertificate{reason: reasonCAValidity, now: now}
	case now.Before(invalidErr.Cert.NotBefore):
		return &invalidCertificate{reason: reasonNotYetValid, validityBound: invalidErr.Cert.NotBefore, now: now}
	}
	return &invalidCertificate{reason: reasonExpired, validityBound: invalidErr.Cert.NotAfter, now: now}
}

// redistributeCAHint explains how an operator distributes OpenBao's new TLS CA to the hosts that have
// joined.
const redistributeCAHint = `run "omen init" and then "omen apply" on the operator's machine`

func (e *Error) certificateHint() string {
	const genericHint = "give OpenBao's listener a valid TLS server certificate (tls_cert_file), and reload OpenBao"
	if e.invalidCert == nil {
		return genericHint
	}
	limit := termsafe.Time(e.invalidCert.validityBound)
	clockPhrase := "this host's clock, which reads " + termsafe.Time(e.invalidCert.now)
	switch e.invalidCert.reason {
	case reasonExpired:
		return "the certificate of OpenBao's listener expired at " + limit + ". Renew it (tls_cert_file), and reload OpenBao. " +
			"If that time has not passed yet, correct " + clockPhrase
	case reasonNotYetValid:
		return "the certificate of OpenBao's listener is not valid before " + limit + ". Correct " + clockPhrase +
			". If the clock is right, wait, or give the listener a certificate that is valid now"
	case reasonCAValidity:
		distributeHint := "copy that CA to " + e.origin.caFile
		if e.origin.joined {
			distributeHint = redistributeCAHint
		}
		return "a CA in the chain of OpenBao's listener has expired or is not valid yet. Check " + clockPhrase +
			". If the clock is right, give the listener a certificate from a valid CA. After that, " + distributeHint
	case reasonHostname:
		return e.hostnameMismatchHint()
	}
	return genericHint
}

// hostnameMismatchHint returns the hint for a host name mismatch. It suggests using a different name only if
// the certificate contains any names.
func (e *Error) hostnameMismatchHint() string {
	addNameHint := dial.AddNameHint(e.invalidCert.hostnameErr)
	names := x509util.AltNames(e.invalidCert.hostnameErr.Certificate)
	if len(names) == 0 {
		return "the certificate is not valid for any host name, so " + addNameHint
	}
	otherNameHint := "Use one of these names in the address or in tls_server_name"
	switch {
	case e.origin.serverName != "":
		otherNameHint = "If one of these names is right, correct tls_server_name"
	case e.origin.joined:
		otherNameHint = `If OpenBao has a new name, run "omen init --address <URL>" on the operator's machine, change server in fleet.toml, and run "omen apply"`
	}
	return "the certificate is only for " + termsafe.ShortLine(strings.Join(names, ", "), 200) + ". " + otherNameHint + ". Otherwise, " + addNameHint
}

func (e *Error) unknownCAHint() string {
	if e.ServedCA == nil {
		return "add the CA of OpenBao to " + e.origin.caFile
	}
	servedCANote := fmt.Sprintf("the server's chain ends in %q with SHA-256 fingerprint %s, which is not trusted. ",
		e.ServedCA.Subject, e.ServedCA.SHA256)
	if e.ServedCA.Issuer != e.ServedCA.Subject {
		servedCANote += "If the listener lacks an intermediate CA, append that CA to OpenBao's tls_cert_file. "
	}
	switch {
	case e.origin.joined:
		return servedCANote + "If OpenBao's listener has a certificate from a new CA, " + redistributeCAHint + ". Otherwise, a different server is responding at this address"
	case e.ServedCA.Issuer != e.ServedCA.Subject:
		return servedCANote + fmt.Sprintf("Otherwise, this host lacks the CA %q that issued it. Copy that CA's certificate from the "+
			"OpenBao host to %s over a trusted channel", e.ServedCA.Issuer, e.origin.caFile)
	}
	return servedCANote + `On the OpenBao host, compare it with the output of "openssl x509 -in <its CA file> -noout -fingerprint -sha256". Only if they ` +
		"are equal, copy that CA file to " + e.origin.caFile
}

// addressOriginHint returns a sentence that states where the failing address is configured. It returns
// "" if the error is unrelated to the address.
func (e *Error) addressOriginHint() string {
	switch e.Kind {
	case KindUnreachable, KindUnknownCA, KindCertificate, KindTLS, KindBadResponse, KindRedirect:
	default:
		return ""
	}
	switch {
	case e.Op == opJoin:
		return "The address comes from the join command"
	case e.origin.file == "":
		return ""
	case e.origin.joined:
		return "The address comes from the join document, which sets addresses in [openbao] of " + e.origin.file
	}
	return "The address comes from addresses in [openbao] of " + e.origin.file
}
