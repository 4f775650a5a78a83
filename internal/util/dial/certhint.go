// SPDX-License-Identifier: Apache-2.0

package dial

import (
	"bytes"
	"crypto/x509"
	"net/netip"
	"regexp"
	"slices"
	"strings"

	"funlab.casa/omen/internal/util/termsafe"
)

// PackagedCertFile is where OpenBao's Linux packages generate the listener's certificate.
const PackagedCertFile = "/opt/openbao/tls/tls.crt"

const (
	packagedKeyFile = "/opt/openbao/tls/tls.key"

	// maxRepeatedNames bounds how many of a certificate's names a printed command repeats.
	maxRepeatedNames = 8
)

// dnsName matches names that cannot change the meaning of OpenSSL's subjectAltName syntax.
var dnsName = regexp.MustCompile(`^[A-Za-z0-9*_][A-Za-z0-9._-]{0,252}$`)

// IsPackagedCert reports whether cert is self-issued with the subject that OpenBao's Linux packages
// use. Anyone can make such a certificate, so the result only selects a hint.
func IsPackagedCert(cert *x509.Certificate) bool {
	return cert != nil && cert.Subject.String() == "CN=OpenBao,O=OpenBao" && bytes.Equal(cert.RawSubject, cert.RawIssuer)
}

// AltNames returns the DNS names and IP addresses that cert is valid for.
func AltNames(cert *x509.Certificate) []string {
	names := slices.Clone(cert.DNSNames)
	for _, ip := range cert.IPAddresses {
		names = append(names, ip.String())
	}
	return names
}

// AddNameHint returns instructions for giving OpenBao's listener the name that its certificate lacks.
//
// For the packaged certificate they end in a command. The command keeps the key, the subject and the
// other names, so clients that trust the previous certificate accept the new one.
func AddNameHint(err x509.HostnameError) string {
	host := strings.Trim(err.Host, "[]")
	advice := "add " + termsafe.Short(host, 255) + " to the subject alternative names in the certificate of OpenBao's listener"
	extension, ok := altNameExtension(append(AltNames(err.Certificate), host))
	if !ok || !IsPackagedCert(err.Certificate) {
		return advice + ": get a new certificate from its issuer, install it as tls_cert_file, and reload OpenBao"
	}
	reissue := termsafe.Command("openssl", "req", "-x509", "-days", "3650", "-subj", "/O=OpenBao/CN=OpenBao",
		"-key", packagedKeyFile, "-out", PackagedCertFile, "-addext", extension)
	return advice + ". Run as root on the OpenBao server: " + reissue + " && systemctl reload openbao.service"
}

// altNameExtension returns the argument of openssl's -addext for these names. They come from an
// unverified server, so it returns false unless they are few and well-formed.
func altNameExtension(names []string) (extension string, ok bool) {
	if len(names) > maxRepeatedNames+1 {
		return "", false
	}
	var entries []string
	for _, name := range names {
		switch ip, err := netip.ParseAddr(name); {
		case err == nil && ip.Zone() == "":
			entries = append(entries, "IP:"+name)
		case dnsName.MatchString(name):
			entries = append(entries, "DNS:"+name)
		default:
			return "", false
		}
	}
	return "subjectAltName=" + strings.Join(entries, ","), true
}
