// SPDX-License-Identifier: Apache-2.0

package probe

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"net/http"
	"os"
	"regexp"
)

// versionPattern is what may become part of a path.
var versionPattern = regexp.MustCompile(`^[0-9]{1,3}\.[0-9]{1,3}$`)

// Server asks a verifier or registrar: a handshake, /version, and with a client
// certificate the list of agents, which only an administrator may see.
func Server(ctx context.Context, t Target, clientCert *tls.Certificate) error {
	client, prefix, err := connectAPI(ctx, t, clientCert)
	if err != nil || clientCert == nil {
		return err
	}
	if err = client.Results(ctx, prefix+"/agents/", nil); isAuthError(err) {
		return fmt.Errorf("%s refuses the client certificate of this host: %w", t.Address, err)
	}
	return err
}

// connectAPI returns a client for a verifier or registrar, and the prefix of its API.
func connectAPI(ctx context.Context, t Target, clientCert *tls.Certificate) (client *Client, prefix string, err error) {
	if client, err = NewClient(t, clientCert); err == nil {
		prefix, err = client.apiPrefix(ctx)
	}
	return client, prefix, err
}

// Closed asks a verifier or registrar without certificate for the list of agents, which they
// must refuse, though they answer other questions: ErrOpen means that they do not.
func Closed(ctx context.Context, t Target) error {
	client, prefix, err := connectAPI(ctx, t, nil)
	if err == nil {
		err = client.Results(ctx, prefix+"/agents/", nil)
	}
	switch {
	case err == nil:
		return fmt.Errorf("%s: %s/agents/: %w", t.Address, prefix, ErrOpen)
	case isAuthError(err) || isClientCertAlert(remoteAlert(err)): // some versions ask everybody, in the handshake
		return nil
	}
	return err
}

// Agent asks an agent with a client certificate it must accept.
func Agent(ctx context.Context, t Target, clientCert *tls.Certificate) error {
	client, err := NewClient(t, clientCert)
	if err != nil {
		return err
	}
	_, err = client.Version(ctx)
	return err
}

func isAuthError(err error) bool {
	status, ok := errors.AsType[*StatusError](err)
	return ok && (status.Status == http.StatusForbidden || status.Status == http.StatusUnauthorized)
}

// pushAPI is the API version to use with a verifier in push mode, which answers 410 to /version.
// Every 7.14 release supports it.
const pushAPI = "2.5"

func (c *Client) apiPrefix(ctx context.Context) (string, error) {
	versions, err := c.Version(ctx)
	if status, ok := errors.AsType[*StatusError](err); ok && status.Status == http.StatusGone {
		versions, err = Versions{Current: pushAPI}, nil
	}
	if err != nil {
		return "", err
	}
	if !versionPattern.MatchString(versions.Current) {
		return "", fmt.Errorf("%s: no usable current_version in its answer", c.target.Address)
	}
	return "/v" + versions.Current, nil
}

// ErrNotRefused means that a server took a certificate of a server for a client's.
var ErrNotRefused = errors.New("accepts a server certificate as client")

// ErrOpen means that a server lets clients in without any certificate.
var ErrOpen = errors.New("answers a client that has no certificate")

// ErrUnknownCA means that a server does not know its own CA: it will refuse every client.
var ErrUnknownCA = errors.New("does not trust the CA of the installed certificates")

// Refuses presents own, a certificate without clientAuth, and checks that the server ends the
// conversation because of it. A working server fails with ErrNotRefused or ErrUnknownCA; where
// clients have a CA of their own, the latter is the refusal.
func Refuses(ctx context.Context, t Target, clientCert tls.Certificate) error {
	clientCert.Certificate = clientCert.Certificate[:1] // the server must know the intermediate itself
	certRequested, err := t.observeRejection(ctx, &clientCert, ErrNotRefused)
	switch alert := remoteAlert(err); {
	case !certRequested || alert == alertRequired:
	case isClientRejection(err) || alert == alertUnknownCA && t.Apart:
		return nil
	case alert == alertUnknownCA:
		return fmt.Errorf("%s: %w", t.Address, ErrUnknownCA)
	}
	return err
}

// Demands checks that a server ends a conversation without a client certificate, as an agent
// has to do. ErrOpen is one that does not.
func Demands(ctx context.Context, t Target) error {
	if certRequested, err := t.observeRejection(ctx, nil, ErrOpen); !certRequested || !isClientRejection(err) {
		return err
	}
	return nil
}

// observeRejection connects with a client certificate, or with none, and returns the error by which the
// server ends the connection. If the server keeps it open, the error is accepted.
func (t Target) observeRejection(ctx context.Context, client *tls.Certificate, errIfAccepted error) (certRequested bool, err error) {
	conn, err := t.handshake(ctx, client, &certRequested)
	if err == nil {
		defer conn.NetConn().Close()
	}
	if err == nil && certRequested {
		// In TLS 1.3 the answer comes behind the handshake. Nothing is written
		// before it is read: unread bytes would turn the alert into a reset.
		_, err = conn.Read(make([]byte, 1))
	}
	if err == nil || certRequested && errors.Is(err, os.ErrDeadlineExceeded) {
		err = fmt.Errorf("%s: %w", t.Address, errIfAccepted)
	}
	return certRequested, err
}
