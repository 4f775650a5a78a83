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

// Kind classifies an [Error].
type Kind string

// The kinds of an [Error].
const (
	KindRefused      Kind = "refused"         // the auth method rejected the host; see Error.Rule
	KindDenied       Kind = "denied"          // HTTP 403 due to a policy, a disabled entity or a missing mount
	KindTokenExpired Kind = "token-expired"   // HTTP 403 after the token has expired
	KindRejected     Kind = "rejected"        // any other 4xx status, such as for a name the role forbids
	KindSealed       Kind = "sealed"          // the node is sealed or not initialized
	KindBusy         Kind = "busy"            // HTTP 412 or 429: the node lags behind, or a quota applies
	KindServerError  Kind = "failing"         // any other 5xx status
	KindRedirect     Kind = "redirect"        // 3xx from a standby node or another service; never followed
	KindOverloaded   Kind = "overloaded"      // the server received the request, but did not respond in time
	KindUnreachable  Kind = "unreachable"     // the connection failed or was lost
	KindUnknownCA    Kind = "unknown-ca"      // the server's CA is not trusted; see Error.ServedCA
	KindCertificate  Kind = "bad-certificate" // the server's certificate has the wrong name, or its chain is not currently valid
	KindTLS          Kind = "tls"             // the server requires a client certificate or TLS 1.2
	KindBadResponse  Kind = "bad-response"    // the response is malformed or not from OpenBao
	KindCancelled    Kind = "cancelled"       // the caller canceled the context
)

// ServedCA identifies the last certificate in a server's untrusted chain.
type ServedCA struct {
	Subject string
	Issuer  string // equal to Subject for a root CA
	SHA256  string // fingerprint, as printed by "openssl x509 -fingerprint -sha256"
}

// Error describes a failed request to one node. Any text from the server is sanitized to one
// printable line of at most 300 bytes.
type Error struct {
	Op            string // operation that failed, such as "login" or "sign"
	Address       string // URL of the node, https://host:port
	Kind          Kind
	Status        int         // HTTP status, or 0 if there was no response
	Rule          attest.Rule // set only for KindRefused
	Message       string      // the server's error message, or the local cause
	ServedCA      *ServedCA   // set only for KindUnknownCA
	OtherFailures []string    // address and error kind of each other node that failed in this call
	Err           error       // context error for errors.Is, or nil
	// RetryAfter is the delay from the Retry-After header (RFC 9110, section 10.2.3), or 0 if the
	// response had no such header.
	RetryAfter time.Duration

	// The remaining fields are used only to describe the error and to build its hint.
	origin          configOrigin
	rolePath        string              // API path of the PKI role that could not be read
	invalidCert     *invalidCertificate // set only for KindCertificate
	isForeign       bool                // see [IsForeign]
	hasServiceToken bool                // whether the request's token can have a limit of uses
	wasClosed       bool                // whether the server closed the connection without a response
}

// IsBanned reports whether the auth method has refused the host because its TPM is banned.
func (e *Error) IsBanned() bool {
	return e.Rule == attest.RuleHostDisabled && strings.Contains(e.Message, string(e.Rule)+attest.BannedSuffix)
}

// Error returns the address, the kind and the server's message. It omits the operation, which the
// caller is expected to add.
func (e *Error) Error() string {
	var b strings.Builder
	fmt.Fprintf(&b, "%s: ", e.Address)
	if e.Kind == KindRefused {
		fmt.Fprintf(&b, "refused: %s", e.Rule)
	} else {
		b.WriteString(string(e.Kind))
	}
	if e.isForeign {
		fmt.Fprintf(&b, " (HTTP %d, not from OpenBao)", e.Status)
	} else if e.Status != 0 {
		fmt.Fprintf(&b, " (HTTP %d)", e.Status)
	}
	if e.Message != "" && e.Kind != KindRefused {
		b.WriteString(": " + e.Message)
	}
	for _, other := range e.OtherFailures {
		b.WriteString("; " + other)
	}
	return b.String()
}

// Unwrap returns the underlying context error, if any.
func (e *Error) Unwrap() error { return e.Err }

// Retryable reports whether the same call may succeed later without any change to the
// configuration.
func (e *Error) Retryable() bool {
	switch e.Kind {
	case KindSealed, KindBusy, KindServerError, KindOverloaded, KindRedirect, KindUnreachable:
		return true
	}
	return false
}

// NeedsNewChallenge reports whether the caller should request a new challenge and try the login
// again. That is the case if the challenge can no longer be used, or if the node that issued it is
// unavailable. No other node accepts the challenge.
func (e *Error) NeedsNewChallenge() bool {
	if e.Kind == KindRefused {
		return e.Rule.NeedsNewChallenge()
	}
	return (e.Op == opLogin || e.Op == opLookup || e.Op == opUnwrap) && e.Retryable()
}

// Permanent reports whether the error will persist until an operator intervenes.
//
// A denied challenge request is not permanent. The active node may lack the plugin binary, and the
// next leader may have it.
func (e *Error) Permanent() bool {
	return !e.Retryable() && !e.NeedsNewChallenge() && e.Kind != KindTokenExpired && (e.Kind != KindDenied || e.Op != opChallenge)
}

// WrappingTokenInvalid reports whether OpenBao rejected a wrapping token because it was already
// unwrapped, has expired, or never existed.
func (e *Error) WrappingTokenInvalid() bool {
	return (e.Op == opLookup || e.Op == opUnwrap) && e.Status == http.StatusBadRequest && !e.isForeign
}

// isNotFound reports whether OpenBao itself has responded with HTTP 404.
func (e *Error) isNotFound() bool { return e.Status == http.StatusNotFound && !e.isForeign }

// IsBeyondCAExpiry reports whether err means that a PKI mount rejected a certificate that would
// expire after its CA.
func IsBeyondCAExpiry(err error) bool {
	e, ok := errors.AsType[*Error](err)
	return ok && e.Op == opSign && strings.Contains(e.Message, msgBeyondCAExpiry)
}

// isUnusableServer reports whether the address serves something other than a usable, trusted OpenBao.
// Retrying the address is pointless, but another address may work.
func (e *Error) isUnusableServer() bool {
	return e.Kind == KindUnknownCA || e.Kind == KindCertificate || e.Kind == KindTLS || e.Kind == KindBadResponse
}
