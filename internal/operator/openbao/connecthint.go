// SPDX-License-Identifier: Apache-2.0

package openbao

import (
	"crypto/x509"
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"os"
	"strings"
	"time"

	"github.com/openbao/openbao/api/v2"
	"golang.org/x/net/http/httpproxy"

	"funlab.casa/omen/internal/util/dial"
	"funlab.casa/omen/internal/util/errhint"
	"funlab.casa/omen/internal/util/termsafe"
	"funlab.casa/omen/internal/util/x509util"
)

// AddressSource describes where a client's address came from, so that a hint can name the setting
// that is wrong.
type AddressSource struct {
	Name string // name of the setting, such as BAO_ADDR
	Hint string // how to configure a different address
}

// Common sources of addresses.
var (
	PublishedAddress   = AddressSource{Name: "the fleet's join document", Hint: "publish another address: omen init --address https://HOST:PORT"}
	environmentAddress = AddressSource{Name: "BAO_ADDR", Hint: "set BAO_ADDR to another address"}
)

// WithAddressSource returns a copy of the client whose hints refer to the given source. The default
// source is BAO_ADDR.
func (c *Client) WithAddressSource(source AddressSource) *Client {
	clone := *c
	clone.source = source
	return &clone
}

// connectError wraps the error of a failed connection to an address from this source, and adds a
// hint.
func (s AddressSource) connectError(address string, err error) error {
	return &errhint.Error{Err: &Error{Verb: "connect", Path: address + " (from " + s.Name + ")", Err: err}, Hint: s.hint(err)}
}

const plainHTTPHint = "Omen needs a listener with TLS. A second listener, on another port, keeps clients that use HTTP working"

// hint returns the hint for a request that got no response, or "" for any other error.
func (s AddressSource) hint(err error) string {
	invalid, isInvalid := errors.AsType[x509.CertificateInvalidError](err)
	wrongName, isWrongName := errors.AsType[x509.HostnameError](err)
	unknownCA, isUnknownCA := errors.AsType[x509.UnknownAuthorityError](err)
	request, isRequest := errors.AsType[*url.Error](err)
	switch {
	case isInvalid && invalid.Reason == x509.Expired:
		return ValidityHint(invalid.Cert)
	case isWrongName:
		return s.nameHint(wrongName)
	case isUnknownCA && dial.IsPackagedCert(unknownCA.Cert):
		return "the certificate is self-signed. On the OpenBao server, set BAO_CACERT=" + dial.PackagedCertFile +
			". On another machine, set it to a copy of that file"
	case isUnknownCA:
		return "set BAO_CACERT to the file with the CA of OpenBao's certificate. If it already is, the listener may lack an intermediate: append that to tls_cert_file"
	case errors.Is(err, http.ErrSchemeMismatch):
		return "the listener at the address in " + s.Name + " has no TLS. " + plainHTTPHint
	case isRequest && proxyHint(request.URL) != "":
		return proxyHint(request.URL)
	case isRequest && request.Timeout():
		return "OpenBao is reachable but slow. Check its load, or allow more time with BAO_CLIENT_TIMEOUT, such as 5m"
	case errors.As(err, new(*dial.LookupError)):
		return "check " + s.Name + ", and the name servers in /etc/resolv.conf"
	case isRequest && dial.IsClosedByPeer(err):
		return "check that OpenBao is running, and that the address in " + s.Name + " is right. " + dial.BalancerHint
	case isRequest:
		return "check that OpenBao is running, and that the address in " + s.Name + " is right"
	}
	return ""
}

// proxyHint returns the hint for a request that went to a proxy, or "" for a direct request. It leaves out
// the variable's value, which can contain a password.
func proxyHint(address string) string {
	target, err := url.Parse(address)
	if err != nil || target.Scheme != "https" { // a Unix socket has no proxy
		return ""
	}
	const otherwise = ". Otherwise, check that the proxy allows this address, and that OpenBao is running"
	for _, variable := range []string{api.EnvVaultProxyAddr, api.EnvHTTPProxy} {
		if api.ReadBaoVariable(variable) != "" {
			return "the request went to the proxy in " + variable + ". To connect directly, unset that variable" + otherwise
		}
	}
	if proxy, _ := httpproxy.FromEnvironment().ProxyFunc()(target); proxy == nil { // the client fails on the same error
		return ""
	}
	return "the request went to the proxy in " + spellingInUse("HTTPS_PROXY") + ". To connect directly, add " +
		target.Hostname() + " to " + spellingInUse("NO_PROXY") + otherwise
}

// spellingInUse returns the name of a proxy variable, in lower case if only that spelling is set.
func spellingInUse(variable string) string {
	if lower := strings.ToLower(variable); os.Getenv(variable) == "" && os.Getenv(lower) != "" {
		return lower
	}
	return variable
}

// ValidityHint returns the hint for a certificate in the listener's chain that has expired or is
// not valid yet.
func ValidityHint(cert *x509.Certificate) string {
	subject := "the certificate of OpenBao's listener"
	if cert.IsCA && len(cert.DNSNames)+len(cert.IPAddresses) == 0 {
		subject = fmt.Sprintf("the CA %q of OpenBao's listener", termsafe.ShortLine(cert.Subject.CommonName, 100))
	}
	if time.Now().Before(cert.NotBefore) {
		return subject + " is not valid before " + termsafe.Time(cert.NotBefore) + ". Check the clocks of this machine and of the issuer"
	}
	return subject + " expired at " + termsafe.Time(cert.NotAfter) + ". Renew it, and send OpenBao a SIGHUP to load the new certificate"
}

// nameHint returns the hint for a host name mismatch. It suggests another address only if the
// certificate is valid for some name.
func (s AddressSource) nameHint(err x509.HostnameError) string {
	names := x509util.AltNames(err.Certificate)
	if len(names) == 0 {
		return "the certificate is not valid for any host name, so " + dial.AddNameHint(err)
	}
	return fmt.Sprintf("the certificate of OpenBao's listener is valid only for %s, but %s has %s. If the certificate is right, %s. Otherwise, %s",
		termsafe.ShortLine(strings.Join(names, ", "), 200), s.Name, err.Host, s.Hint, dial.AddNameHint(err))
}
