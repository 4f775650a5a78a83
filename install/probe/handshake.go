// SPDX-License-Identifier: Apache-2.0

package probe

import (
	"cmp"
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"io"
	"net"
	"slices"
	"strings"
	"syscall"
	"time"

	"funlab.casa/omen/install/keypair"
	"funlab.casa/omen/internal/util/sysquery"
)

// The alerts by which servers refuse a client certificate (RFC 8446, section 6.2).
const (
	alertHandshakeFailure   tls.AlertError = 40
	alertBadCertificate     tls.AlertError = 42
	alertUnsupported        tls.AlertError = 43
	alertCertificateUnknown tls.AlertError = 46
	alertUnknownCA          tls.AlertError = 48
	alertAccessDenied       tls.AlertError = 49
	alertRequired           tls.AlertError = 116
)

// isConnectionClosed reports that the other side closed the connection, by a reset or not.
func isConnectionClosed(err error) bool {
	return errors.Is(err, io.EOF) || errors.Is(err, syscall.ECONNRESET) || errors.Is(err, syscall.EPIPE)
}

func isClientCertAlert(alert tls.AlertError) bool {
	return slices.Contains([]tls.AlertError{
		alertHandshakeFailure, alertBadCertificate, alertUnsupported, alertCertificateUnknown, alertAccessDenied, alertRequired,
	}, alert)
}

// handshake connects and shakes hands, offering client when it is asked for a
// certificate. The connection has a deadline. By the time a server's demand is
// answered, crypto/tls has verified its certificate and its possession of the
// key, in TLS 1.3 its Finished too: asked means all of that.
func (t Target) handshake(ctx context.Context, client *tls.Certificate, certRequested *bool) (*tls.Conn, error) {
	config, err := t.tlsConfig()
	if err != nil {
		return nil, err
	}
	offerClientCert(config, client, func() { *certRequested = true })
	conn, err := dialTLS(ctx, t.Address, config)
	if err != nil {
		return nil, withAddress(t.Address, t.wrapIfWrongLeaf(err))
	}
	return conn, nil
}

// dialTLS connects as the service wants it, and has a deadline for all that follows.
func dialTLS(ctx context.Context, address string, config *tls.Config) (*tls.Conn, error) {
	tcp, err := connect(ctx, address, dialTimeout)
	if err != nil {
		return nil, err
	}
	config.CipherSuites = allCipherSuites()
	conn := tls.Client(tcp, config)
	err = tcp.SetDeadline(time.Now().Add(dialTimeout))
	if scheme, _ := cutScheme(address); err == nil && scheme != "" {
		err = preambles[scheme](tcp)
	}
	if err == nil {
		err = wrapIfNotTLS(conn, conn.HandshakeContext(ctx))
	}
	if err != nil {
		tcp.Close()
		return nil, err
	}
	return conn, nil
}

// allCipherSuites lists also those that only old clients use: a server may know no others, and nothing
// secret is sent to it.
func allCipherSuites() (ids []uint16) {
	for _, suite := range slices.Concat(tls.CipherSuites(), tls.InsecureCipherSuites()) {
		ids = append(ids, suite.ID)
	}
	return ids
}

// wrapIfNotTLS adds ErrNotTLS where the other side ended a handshake, or answered it, with
// something else than TLS.
func wrapIfNotTLS(conn *tls.Conn, err error) error {
	negotiated := conn.ConnectionState().Version != 0
	if _, badRecord := errors.AsType[tls.RecordHeaderError](err); negotiated || !badRecord && !isConnectionClosed(err) {
		return err
	}
	return fmt.Errorf("%w: %w", ErrNotTLS, err)
}

// remoteAlert returns the alert that the server sent, 0 for none.
func remoteAlert(err error) tls.AlertError {
	if opErr, ok := errors.AsType[*net.OpError](err); ok && opErr.Op == "remote error" {
		// crypto/tls keeps its alert type to itself; the text is the same.
		for code := range 256 {
			if alert := tls.AlertError(code); alert.Error() == opErr.Err.Error() {
				return alert
			}
		}
	}
	return 0
}

// isClientRejection reports whether a server ended a connection as it does for a client without rights.
func isClientRejection(err error) bool {
	return isConnectionClosed(err) || isClientCertAlert(remoteAlert(err))
}

// withAddress adds the address to an error that lacks it.
func withAddress(address string, err error) error {
	if AnswerOf(err) == Silent {
		return err
	}
	return fmt.Errorf("%s: %w", address, err)
}

// connect opens a connection. A name that Go's own resolver does not find may be known to
// the name service of the system alone.
func connect(ctx context.Context, address string, timeout time.Duration) (net.Conn, error) {
	scheme, address := cutScheme(address)
	dialer := net.Dialer{Timeout: timeout}
	if scheme == MySQL {
		dialer.Control = bindToLoopback
	}
	conn, err := dialer.DialContext(ctx, "tcp", address)
	if _, isDNSErr := errors.AsType[*net.DNSError](err); !isDNSErr {
		return conn, err
	}
	host, port, _ := net.SplitHostPort(address)   //nolint:errcheck // the dialer has split it
	addresses, _ := sysquery.Addresses(ctx, host) //nolint:errcheck // the resolver's error says enough
	for _, ip := range addresses {
		if conn, err = dialer.DialContext(ctx, "tcp", net.JoinHostPort(ip.String(), port)); err == nil {
			return conn, nil
		}
	}
	return nil, err
}

// cutScheme splits an address into the prefix of its protocol, if any, and host:port.
func cutScheme(address string) (scheme, hostPort string) {
	for prefix := range preambles {
		if rest, found := strings.CutPrefix(address, prefix); found {
			return prefix, rest
		}
	}
	return "", address
}

// tlsConfig is the standard verification for a name of the installed leaf, plus
// two checks the standard one does not make: the very leaf, and the root.
func (t Target) tlsConfig() (*tls.Config, error) {
	anchors, roots, intermediates, err := parseBundle(t.Bundle)
	if err != nil {
		return nil, err
	}
	if t.Leaf == nil { // a Client then verifies the host name of its address
		return &tls.Config{MinVersion: tls.VersionTLS12, RootCAs: anchors}, nil
	}
	name, err := serverName(t.Leaf)
	if err != nil {
		return nil, err
	}
	return &tls.Config{
		MinVersion: tls.VersionTLS12,
		ServerName: name,
		RootCAs:    anchors, // the intermediate too: the Rust agent serves the leaf alone
		VerifyConnection: func(state tls.ConnectionState) error {
			if !state.PeerCertificates[0].Equal(t.Leaf) {
				return t.wrongLeafError(state.PeerCertificates[0])
			}
			_, err := t.Leaf.Verify(x509.VerifyOptions{Roots: roots, Intermediates: intermediates})
			return err
		},
	}, nil
}

func (t Target) wrongLeafError(served *x509.Certificate) error {
	return &WrongLeafError{Served: Serial(served), Installed: Serial(t.Leaf)}
}

// wrapIfWrongLeaf turns a failed verification of another certificate into that fact.
func (t Target) wrapIfWrongLeaf(err error) error {
	if t.Leaf == nil {
		return err
	}
	if verifyErr, ok := errors.AsType[*tls.CertificateVerificationError](err); ok && len(verifyErr.UnverifiedCertificates) > 0 && !verifyErr.UnverifiedCertificates[0].Equal(t.Leaf) {
		return fmt.Errorf("%w: %w", t.wrongLeafError(verifyErr.UnverifiedCertificates[0]), verifyErr.Err)
	}
	return err
}

// serverName picks a name or address that the certificate itself carries.
func serverName(leaf *x509.Certificate) (string, error) {
	for _, name := range leaf.DNSNames {
		if !strings.Contains(name, "*") {
			return name, nil
		}
	}
	if len(leaf.IPAddresses) > 0 {
		return leaf.IPAddresses[0].String(), nil
	}
	return "", errors.New("certificate has no DNS name or address to verify it by")
}

// parseBundle parses a bundle: everything as anchors, and roots and intermediates apart.
func parseBundle(bundle []byte) (anchors, roots, intermediates *x509.CertPool, err error) {
	anchors, roots, intermediates = x509.NewCertPool(), x509.NewCertPool(), x509.NewCertPool()
	hasRoot := false
	certificates, err := keypair.ParseCertificates(bundle)
	if err != nil {
		return nil, nil, nil, fmt.Errorf("parse CA bundle: %w", err)
	}
	for _, cert := range certificates {
		anchors.AddCert(cert)
		if cert.CheckSignatureFrom(cert) == nil {
			roots.AddCert(cert)
			hasRoot = true
		} else {
			intermediates.AddCert(cert)
		}
	}
	if !hasRoot {
		return nil, nil, nil, errors.New("CA bundle does not reach a root")
	}
	return anchors, roots, intermediates, nil
}

// offerClientCert answers every request for a client certificate with this one, or with none. By default it
// would be held back from a server that lists other CAs, and the reason of the refusal be lost.
func offerClientCert(config *tls.Config, client *tls.Certificate, onRequest func()) {
	config.GetClientCertificate = func(*tls.CertificateRequestInfo) (*tls.Certificate, error) {
		onRequest()
		return cmp.Or(client, &tls.Certificate{}), nil
	}
}
