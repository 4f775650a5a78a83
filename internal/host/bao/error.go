// SPDX-License-Identifier: Apache-2.0

package bao

import (
	"errors"
	"fmt"
	"net/http"
	"strings"
	"time"

	"funlab.casa/omen/attest"
)

// Kind is what went wrong, in one word.
type Kind string

// The kinds of an [Error].
const (
	KindRefused     Kind = "refused"         // the auth method said no; Rule says why
	KindDenied      Kind = "denied"          // HTTP 403: a policy, a disabled entity, or a mount that is not there
	KindTokenOver   Kind = "token-over"      // HTTP 403 after the token's own end
	KindRejected    Kind = "rejected"        // another 4xx: OpenBao does not do this, for this role
	KindSealed      Kind = "sealed"          // the node is sealed or not initialised
	KindBusy        Kind = "busy"            // HTTP 412 or 429: behind its peers, or a quota
	KindFailing     Kind = "failing"         // another 5xx
	KindRedirect    Kind = "redirect"        // 3xx: not the active node, or not OpenBao; never followed
	KindOverloaded  Kind = "overloaded"      // the server has the request, and does not answer in time
	KindUnreachable Kind = "unreachable"     // no connection, or a lost one
	KindUnknownCA   Kind = "unknown-ca"      // no CA of ours vouches for the server; Served says what it showed
	KindCertificate Kind = "bad-certificate" // the server's certificate is for another name, or it or its CA is not valid now
	KindTLS         Kind = "tls"             // the server wants what a host has not: a certificate of its own, or TLS 1.2
	KindGarbage     Kind = "garbage"         // an answer that OpenBao does not give
	KindCancelled   Kind = "cancelled"       // the caller stopped waiting
)

// ServedCA is the last certificate of an untrusted chain.
type ServedCA struct {
	Subject string
	Issuer  string // the same as Subject for a root
	SHA256  string // of the DER, as openssl x509 -fingerprint -sha256 prints it
}

// Error is the failure of one call at one address. What a server said is kept
// in it as one printable line of at most 300 bytes.
type Error struct {
	Op      string      // challenge, lookup, unwrap, login, sign, role, health, published or join
	Address string      // https://host:port
	Kind    Kind        // what went wrong
	Status  int         // HTTP status, 0 without an answer
	Rule    attest.Rule // for KindRefused
	Message string      // the server's words, or the cause
	Served  *ServedCA   // for KindUnknownCA
	Others  []string    // what other addresses of the same call ended in
	Err     error       // context.Canceled or the like, for errors.Is; else nil
	// RetryAfter is how long the server asked not to be asked again (RFC 9110,
	// 10.2.3), 0 for no wish.
	RetryAfter time.Duration

	// These are for the hint.
	origin      configOrigin
	rolePath    string              // of a PKI role
	invalidCert *invalidCertificate // for KindCertificate
}

// Error says address, kind, and the server's words; which call it was is the
// caller's to say.
func (e *Error) Error() string {
	var b strings.Builder
	fmt.Fprintf(&b, "%s: ", e.Address)
	if e.Kind == KindRefused {
		fmt.Fprintf(&b, "refused: %s", e.Rule)
	} else {
		b.WriteString(string(e.Kind))
	}
	if e.Status != 0 {
		fmt.Fprintf(&b, " (HTTP %d)", e.Status)
	}
	if e.Message != "" && e.Kind != KindRefused {
		b.WriteString(": " + e.Message)
	}
	for _, other := range e.Others {
		b.WriteString("; " + other)
	}
	return b.String()
}

// Unwrap returns the cause that a caller may ask for, if any.
func (e *Error) Unwrap() error { return e.Err }

// Retryable reports whether the same call may succeed later without anybody
// changing anything.
func (e *Error) Retryable() bool {
	switch e.Kind {
	case KindSealed, KindBusy, KindFailing, KindOverloaded, KindRedirect, KindUnreachable:
		return true
	}
	return false
}

// StartOver reports whether the caller should ask for a new challenge and try
// once more: the challenge was spent, or the node that made it cannot be had,
// and with it the process that alone takes the challenge.
func (e *Error) StartOver() bool {
	if e.Kind == KindRefused {
		return e.Rule.StartOver()
	}
	return (e.Op == opLogin || e.Op == opLookup || e.Op == opUnwrap) && e.Retryable()
}

// Final reports whether nothing will change before a person does something. A challenge
// that is denied may come from an active node without the auth method's program, and the
// next leader may have it.
func (e *Error) Final() bool {
	return !e.Retryable() && !e.StartOver() && e.Kind != KindTokenOver && (e.Kind != KindDenied || e.Op != opChallenge)
}

// Spent reports whether a wrapping token opens nothing: it was opened before, it
// has expired, or it never was one.
func (e *Error) Spent() bool {
	return (e.Op == opLookup || e.Op == opUnwrap) && e.Status == http.StatusBadRequest
}

// OutlivesCA reports whether a PKI mount refused to sign a certificate that would expire after its CA.
func OutlivesCA(err error) bool {
	e, ok := errors.AsType[*Error](err)
	return ok && e.Op == opSign && strings.Contains(e.Message, msgBeyondCAExpiry)
}

// isWrongServer reports whether another address may do better although this one
// will not: what it serves is not our OpenBao.
func (e *Error) isWrongServer() bool {
	return e.Kind == KindUnknownCA || e.Kind == KindCertificate || e.Kind == KindTLS || e.Kind == KindGarbage
}
