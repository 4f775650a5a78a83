// SPDX-License-Identifier: Apache-2.0

package testnet

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"strings"
	"time"
)

// CertsDir is the directory that holds Keylime's certificates on every host.
const CertsDir = "/etc/keylime/certs"

// KeyPair loads the named certificate and its key from [CertsDir].
func (h *Host) KeyPair(name string) (tls.Certificate, error) {
	certificate, err := h.ReadFile(CertsDir + "/" + name + ".crt")
	if err != nil {
		return tls.Certificate{}, err
	}
	key, err := h.ReadFile(CertsDir + "/" + name + ".key")
	if err != nil {
		return tls.Certificate{}, err
	}
	return tls.X509KeyPair(certificate, key)
}

// InstalledCertificate returns the named leaf certificate from [CertsDir].
func (h *Host) InstalledCertificate(name string) (*x509.Certificate, error) {
	pair, err := h.KeyPair(name)
	if err != nil {
		return nil, err
	}
	return pair.Leaf, nil
}

// ServedCertificate connects to address and returns the server's leaf certificate, after verifying
// its chain against the root CA for servers. It does not check whether the server requires a client
// certificate. If address has a scheme such as "postgres://", it performs that protocol's plaintext
// exchange before the TLS handshake.
func (n *Network) ServedCertificate(ctx context.Context, address string) (*x509.Certificate, error) {
	var leaf *x509.Certificate
	config := &tls.Config{
		MinVersion: tls.VersionTLS12,
		// VerifyConnection checks the chain instead. The Keylime agent sends only its leaf, so
		// verifyChain must add the intermediate.
		InsecureSkipVerify: true, //nolint:gosec // see VerifyConnection
		VerifyConnection: func(state tls.ConnectionState) error {
			leaf = state.PeerCertificates[0]
			return n.verifyChain(leaf, state.PeerCertificates[1:])
		},
	}
	scheme, hostPort, hasScheme := strings.Cut(address, "://")
	if !hasScheme {
		hostPort = address
	}
	var dialer net.Dialer
	conn, err := dialer.DialContext(ctx, "tcp", hostPort)
	if err != nil {
		return nil, fmt.Errorf("probe %s: %w", address, err)
	}
	defer func() { _ = conn.Close() }()
	if hasScheme {
		err = tlsPreambles[scheme](conn)
	}
	if err == nil {
		err = tls.Client(conn, config).HandshakeContext(ctx)
	}
	if err != nil {
		return nil, fmt.Errorf("probe %s: %w", address, err)
	}
	return leaf, nil
}

func (n *Network) verifyChain(leaf *x509.Certificate, sentChain []*x509.Certificate) error {
	roots, intermediates := x509.NewCertPool(), x509.NewCertPool()
	roots.AppendCertsFromPEM(n.rootPEM)
	intermediates.AppendCertsFromPEM(n.intermediatePEM)
	for _, c := range sentChain {
		intermediates.AddCert(c)
	}
	_, err := leaf.Verify(x509.VerifyOptions{
		Roots: roots, Intermediates: intermediates, KeyUsages: []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth},
	})
	return err
}

// GetWithClientCert sends an HTTPS GET request with a client certificate, and returns the
// response's status and body. It returns an error if only the end of the connection marks the end
// of the body, because a client cannot tell such a response from a truncated response.
func (n *Network) GetWithClientCert(ctx context.Context, client tls.Certificate, url string) (status int, body []byte, err error) {
	transport := &http.Transport{DisableKeepAlives: true, TLSClientConfig: n.clientConfig(client)}
	request, err := http.NewRequestWithContext(ctx, http.MethodGet, url, nil)
	if err != nil {
		return 0, nil, err
	}
	response, err := (&http.Client{Transport: transport, Timeout: 10 * time.Second}).Do(request)
	if err != nil {
		return 0, nil, err
	}
	defer func() { _ = response.Body.Close() }()
	if response.ContentLength < 0 && len(response.TransferEncoding) == 0 {
		return 0, nil, fmt.Errorf("GET %s: the response has no Content-Length and is not chunked", url)
	}
	body, err = io.ReadAll(io.LimitReader(response.Body, 1<<20))
	return response.StatusCode, body, err
}

// CheckClientRejected connects to address with a client certificate and expects a TLS alert. It
// returns the alert, or an error if the server sent no alert.
func (n *Network) CheckClientRejected(ctx context.Context, client tls.Certificate, address string) (alert string, err error) {
	dialer := &tls.Dialer{Config: n.clientConfig(client)}
	conn, err := dialer.DialContext(ctx, "tcp", address)
	if err == nil {
		// In TLS 1.3, the server verifies the certificate after the client has finished its
		// handshake, so the alert arrives on the first read.
		defer func() { _ = conn.Close() }()
		_ = conn.SetReadDeadline(time.Now().Add(3 * time.Second))
		_, err = conn.Read(make([]byte, 1))
	}
	var opErr *net.OpError
	if errors.As(err, &opErr) && opErr.Op == "remote error" {
		return opErr.Err.Error(), nil
	}
	return "", fmt.Errorf("%s did not refuse the client certificate of %s: %w", address, client.Leaf.Subject.CommonName, err)
}

func (n *Network) clientConfig(client tls.Certificate) *tls.Config {
	return &tls.Config{
		MinVersion: tls.VersionTLS12,
		// Always send the certificate, even if its issuer is not among the server's acceptable CAs.
		GetClientCertificate: func(*tls.CertificateRequestInfo) (*tls.Certificate, error) { return &client, nil },
		InsecureSkipVerify:   true, //nolint:gosec // see VerifyConnection
		VerifyConnection: func(state tls.ConnectionState) error {
			return n.verifyChain(state.PeerCertificates[0], state.PeerCertificates[1:])
		},
	}
}
