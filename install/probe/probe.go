// SPDX-License-Identifier: Apache-2.0

// Package probe asks a running service whether it serves what is installed.
//
// A certificate that can be seen is not yet a working service: every probe is a
// complete handshake with the standard verification, up to the root, for a name
// of the installed certificate, and where this host has a client certificate a
// complete request. [Presented] only learns which certificate there is, and says nothing to the
// service. This is the only part of install that opens connections.
// The package never skips verification, never follows a redirect, never uses a
// proxy, reads at most 1 MiB of an answer, and changes nothing anywhere but by
// Reactivate.
package probe

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"net"
	"strconv"
	"strings"
	"time"
)

// dialTimeout bounds one connection with its handshake.
const dialTimeout = 10 * time.Second

// Target is a service and the certificate it is expected to serve.
type Target struct {
	Address string            // host:port, with [Proxy] or [Postgres] before it where it is one
	Leaf    *x509.Certificate // the installed server certificate
	Bundle  []byte            // ca.crt: intermediate and root, PEM
	Apart   bool              // clients have a CA of their own: the leaf's is unknown to the service, and rightly so
}

// Address is where to reach what a configuration says a service listens on: a wildcard becomes
// loopback. IPv6 addresses may stand in brackets, and host names are taken.
func Address(ip string, port int) string {
	ip = trimBrackets(ip)
	switch ip {
	case "", "0.0.0.0", "*":
		ip = "127.0.0.1"
	case "::":
		ip = "::1"
	}
	return net.JoinHostPort(ip, strconv.Itoa(port))
}

func trimBrackets(ip string) string { return strings.Trim(strings.TrimSpace(ip), "[]") }

// Port returns the port of an address, or 0 when it has none.
func Port(address string) int {
	_, address = cutScheme(address)
	_, text, _ := net.SplitHostPort(address) //nolint:errcheck // no port then
	if port, err := strconv.ParseUint(text, 10, 16); err == nil {
		return int(port)
	}
	return 0
}

// WrongLeafError says that a service serves another certificate than installed.
type WrongLeafError struct{ Served, Installed string } // serial numbers

// Error names both serial numbers.
func (e *WrongLeafError) Error() string {
	return fmt.Sprintf("certificate %s is served, %s is installed", e.Served, e.Installed)
}

// Serial writes a serial number as OpenBao does: hexadecimal pairs with colons.
func Serial(cert *x509.Certificate) string {
	return strings.ReplaceAll(fmt.Sprintf("% x", cert.SerialNumber.Bytes()), " ", ":")
}

// HasName returns an error when the leaf has no name that a probe can verify.
func (t Target) HasName() error {
	_, err := serverName(t.Leaf)
	return err
}

// Served checks that the installed leaf is served, under the standard verification and up to
// the root. Asking for a client certificate then is not a failure.
func Served(ctx context.Context, t Target) error {
	certRequested := false
	conn, err := t.handshake(ctx, nil, &certRequested)
	if err == nil {
		return conn.NetConn().Close() // no close_notify: nothing was said
	}
	// The server may refuse us before we have written the last of the handshake.
	if certRequested && isClientRejection(err) {
		return nil
	}
	return err
}

// Presented returns the certificate that a service presents, whoever issued it. It is asked for a
// name of like, which may be nil. Nothing is sent to the service, since it is not verified.
func Presented(ctx context.Context, address string, nameSource *x509.Certificate) (*x509.Certificate, error) {
	_, hostPort := cutScheme(address)
	name, _, err := net.SplitHostPort(hostPort)
	if err != nil {
		return nil, err
	}
	if nameSource != nil {
		if certName, err := serverName(nameSource); err == nil {
			name = certName
		}
	}
	noRootsConfig := &tls.Config{MinVersion: tls.VersionTLS12, ServerName: name, RootCAs: x509.NewCertPool()}
	_, err = dialTLS(ctx, address, noRootsConfig)
	if verifyErr, ok := errors.AsType[*tls.CertificateVerificationError](err); ok && len(verifyErr.UnverifiedCertificates) > 0 {
		return verifyErr.UnverifiedCertificates[0], nil
	}
	return nil, withAddress(address, err)
}

// pollInterval is how often Ready tries; a refused connection costs nothing.
const pollInterval = 50 * time.Millisecond

// Ready waits until address accepts a connection. It gives up when ctx ends or
// when alive says that the service is gone; alive may be nil.
func Ready(ctx context.Context, address string, alive func(context.Context) error) error {
	tick := time.Tick(pollInterval)
	var lastErr error
	for {
		conn, err := connect(ctx, address, time.Second)
		if err == nil {
			return conn.Close()
		}
		if !isExpired(ctx) || lastErr == nil { // the end of ctx is no news of the service
			lastErr = err
		}
		if alive != nil {
			if aliveErr := alive(ctx); aliveErr != nil && !isExpired(ctx) {
				return fmt.Errorf("wait for %s: %w", address, aliveErr)
			}
		}
		select {
		case <-ctx.Done():
			return fmt.Errorf("wait for %s: %w: %w", address, context.Cause(ctx), lastErr)
		case <-tick:
		}
	}
}

// isExpired reports that the time is up. A connection notices that before ctx does.
func isExpired(ctx context.Context) bool {
	deadline, ok := ctx.Deadline()
	return ctx.Err() != nil || ok && !time.Now().Before(deadline)
}

// Listens tries once whether address accepts a connection.
func Listens(ctx context.Context, address string) error {
	conn, err := connect(ctx, address, dialTimeout)
	if err != nil {
		return err
	}
	return conn.Close()
}

// requiredSuccesses is how often in a row a new certificate must be served: after a reload old workers may
// answer for a moment (nginx: 100 ms).
const requiredSuccesses = 6

// AwaitServed waits until Served holds, and goes on to hold for a moment. It gives up
// when ctx ends, with what was wrong last.
func AwaitServed(ctx context.Context, t Target) error {
	return Await(ctx, func(ctx context.Context) error { return Served(ctx, t) }, nil, nil)
}

// An Answer is what became of one question to a service.
type Answer int

// The answers.
const (
	Right   Answer = iota // it presents the certificate that it should
	Other                 // it presents another certificate
	Refused               // it answers, and shakes no hands
	Mute                  // it takes the connection, and says nothing or hangs up
	Silent                // it does not listen
)

// AnswerOf reads the error of Served.
func AnswerOf(err error) Answer {
	opErr, isOpErr := errors.AsType[*net.OpError](err)
	switch {
	case err == nil:
		return Right
	case errors.As(err, new(*WrongLeafError)):
		return Other
	case isOpErr && opErr.Op == "dial":
		return Silent
	case isConnectionClosed(err), isOpErr && remoteAlert(err) == 0, errors.Is(err, context.DeadlineExceeded):
		return Mute
	}
	return Refused
}

// Await asks until the answer is right and stays right for a moment. It gives up, with what was
// wrong last, when ctx ends, when a wrong answer has lasted longer than its limit, or when nothing
// listens and alive says that the service has ended. An answer without a limit may last, and
// alive may be nil.
func Await(ctx context.Context, check, alive func(context.Context) error, limits map[Answer]time.Duration) error {
	tick := time.Tick(pollInterval)
	lastErr, lastCheck, spent := errors.New("not served for long enough"), time.Now(), map[Answer]time.Duration{}
	for successes := 0; ; {
		err := check(ctx)
		outcome := AnswerOf(err)
		if successes++; err != nil {
			successes = 0
		} else if successes == requiredSuccesses {
			return nil
		}
		if err != nil && !isExpired(ctx) { // the end of ctx is no news of the service
			lastErr = err
		}
		if outcome == Silent && alive != nil {
			if aliveErr := alive(ctx); aliveErr != nil && !isExpired(ctx) {
				return aliveErr
			}
		}
		spent[outcome] += time.Since(lastCheck)
		lastCheck = time.Now()
		if limit, ok := limits[outcome]; ok && spent[outcome] >= limit {
			return fmt.Errorf("after %s: %w", spent[outcome].Round(time.Second), lastErr)
		}
		select {
		case <-ctx.Done():
			return fmt.Errorf("wait: %w", lastErr)
		case <-tick:
		}
	}
}
