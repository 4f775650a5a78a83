// SPDX-License-Identifier: Apache-2.0

package bao

import (
	"context"
	"crypto/sha256"
	"crypto/tls"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"net/http"
	"net/url"
	"regexp"
	"strings"
	"syscall"
	"time"

	"github.com/openbao/openbao/api/v2"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/internal/util/dial"
)

func (c *call) newError(kind Kind, message string) *Error {
	return &Error{Op: c.op, Address: c.node.Address, Kind: kind, Status: c.status, Message: sanitize(message), origin: c.client.origin}
}

// classify converts an error from the API library to an [*Error].
func (c *call) classify(err error) *Error {
	e := c.newError(KindUnreachable, "")
	if c.status >= 400 {
		e.RetryAfter = c.retryAfter
		e.isForeign = c.isForeign
		e.hasServiceToken = c.hasServiceToken
		e.classifyHTTPError(err)
		return e
	}
	e.classifyTransportError(err)
	if !errors.Is(e.Err, context.DeadlineExceeded) {
		return e
	}
	// Report which step of the request timed out.
	sent := c.sentAt.Load()
	connected := c.connectedAt.Load()
	switch {
	case sent != nil: // the request was sent in full, so the server is reachable but slow
		e.Kind = KindOverloaded
		e.Message = "connected, but no response to " + e.Op + " in " + dial.FormatSeconds(time.Since(*sent))
	case connected != nil:
		e.Message = "connected, but no TLS handshake in " + dial.FormatSeconds(time.Since(*connected))
	case !strings.Contains(e.Message, "dial tcp"):
		e.Message = "no connection in " + dial.FormatSeconds(time.Since(c.started))
	}
	return e
}

// classifyHTTPError sets the kind and message of e for a response with an HTTP error status.
func (e *Error) classifyHTTPError(err error) {
	text := ""
	if responseErr, ok := errors.AsType[*api.ResponseError](err); ok {
		text = strings.Join(responseErr.Errors, "; ") // the raw body if the response has no "errors" array
	}
	e.Message = sanitize(text)
	rule := rulePattern.FindStringSubmatch(text)
	switch {
	case rule != nil && (e.Op == opChallenge || e.Op == opLogin):
		e.Kind = KindRefused
		e.Rule = attest.Rule(rule[1])
	case e.Status == http.StatusForbidden:
		e.Kind = KindDenied
	case e.Status == http.StatusTooManyRequests || e.Status == http.StatusPreconditionFailed:
		e.Kind = KindBusy
	case e.Status == http.StatusServiceUnavailable && strings.Contains(strings.ToLower(text), "sealed"),
		e.Status >= 500 && strings.Contains(text, "not initialized"):
		e.Kind = KindSealed
	case e.Status == http.StatusGatewayTimeout:
		e.Kind = KindOverloaded
	case e.Status >= 500:
		e.Kind = KindServerError
	default:
		e.Kind = KindRejected
	}
}

// rulePattern extracts the rule from a refusal by the auth method. It also matches rules that this
// version does not define.
var rulePattern = regexp.MustCompile(regexp.QuoteMeta(attest.RefusalPrefix) + `([a-z][a-z0-9-]{0,31})(?:[^a-z0-9-]|$)`)

// classifyTransportError sets the kind and message of e for a request whose response was missing or
// unreadable.
func (e *Error) classifyTransportError(err error) {
	var (
		verifyErr   *tls.CertificateVerificationError
		redirectErr *redirectError
		tooLongErr  *http.MaxBytesError
		netErr      net.Error
		lookupErr   *dial.LookupError
	)
	if urlErr, ok := errors.AsType[*url.Error](err); ok {
		err = urlErr.Err // omit the method and URL from the message
	}
	e.Status = 0
	e.wasClosed = dial.IsClosedByPeer(err)
	e.Message = sanitize(strings.ReplaceAll(err.Error(), "\n", "; ")) // a dial error has one line per IP address
	switch {
	case errors.As(err, &verifyErr):
		e.classifyCertificateError(verifyErr)
	case errors.As(err, &redirectErr):
		e.Kind = KindRedirect
		e.Status = redirectErr.status
		e.isForeign = redirectErr.isForeign
		e.Message = ""
		if redirectErr.target != "" {
			e.Message = fmt.Sprintf("to %.200q", redirectErr.target)
		}
	case errors.As(err, &tooLongErr):
		e.Kind = KindBadResponse
		e.Message = fmt.Sprintf("the response is longer than %d bytes", tooLongErr.Limit)
	case errors.As(err, new(tls.RecordHeaderError)), errors.Is(err, http.ErrSchemeMismatch):
		e.Kind = KindBadResponse
		e.Message = "this port does not speak TLS"
	case errors.As(err, new(*json.SyntaxError)), errors.As(err, new(*json.UnmarshalTypeError)):
		e.Kind = KindBadResponse
		e.Message = "the response is not from OpenBao"
	case strings.Contains(e.Message, msgClientCertRequired), strings.Contains(e.Message, msgUnsupportedTLSVersion):
		e.Kind = KindTLS
	case errors.Is(err, context.Canceled):
		e.Kind = KindCancelled
		e.Err = context.Canceled
	case errors.As(err, &lookupErr):
		e.Kind = KindUnreachable
		e.Message = sanitize(lookupErr.Error())
	case errors.Is(err, syscall.ETIMEDOUT): // the server's machine is down, not just slow; see setTCPUserTimeout
	case errors.As(err, &netErr) && netErr.Timeout(), errors.Is(err, context.DeadlineExceeded):
		e.Kind = KindUnreachable
		e.Err = context.DeadlineExceeded
	}
}

// classifyCertificateError distinguishes an unknown CA from an otherwise invalid certificate. For
// an unknown CA, it records the subject, issuer and fingerprint of the last certificate in the
// chain.
func (e *Error) classifyCertificateError(verifyErr *tls.CertificateVerificationError) {
	e.invalidCert = classifyInvalidCertificate(verifyErr, time.Now())
	if e.invalidCert != nil {
		e.Kind = KindCertificate
		e.Message = sanitize(verifyErr.Err.Error())
		return
	}
	e.Kind = KindUnknownCA
	e.Message = "the server's certificate is not signed by a CA in ca_file"
	if chain := verifyErr.UnverifiedCertificates; len(chain) > 0 {
		last := chain[len(chain)-1]
		e.ServedCA = &ServedCA{
			Subject: sanitize(last.Subject.String()), Issuer: sanitize(last.Issuer.String()), SHA256: fingerprint(last.Raw),
		}
	}
}

// fingerprint returns the SHA-256 digest of der as colon-separated hex (AA:BB:CC...), as openssl
// prints it.
func fingerprint(der []byte) string {
	sum := sha256.Sum256(der)
	return strings.ReplaceAll(fmt.Sprintf("% X", sum), " ", ":")
}
