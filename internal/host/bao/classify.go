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
	return &Error{Op: c.op, Address: c.node.Address, Kind: kind, Status: c.status, Message: clean(message), origin: c.client.origin}
}

// failure classifies an error of the library.
func (c *call) failure(err error) *Error {
	e := c.newError(KindUnreachable, "")
	if c.status >= 400 {
		e.RetryAfter = c.retryAfter
		e.httpFailure(err)
		return e
	}
	e.transportFailure(err)
	switch sent, connected := c.sent.Load(), c.connected.Load(); {
	case !errors.Is(e.Err, context.DeadlineExceeded):
	case sent != nil: // a server that has the whole request is working on it
		e.Kind, e.Message = KindOverloaded, "connected, but no answer to "+e.Op+" in "+dial.Seconds(time.Since(*sent))
	case connected != nil:
		e.Message = "connected, but no TLS handshake in " + dial.Seconds(time.Since(*connected))
	case !strings.Contains(e.Message, "dial tcp"):
		e.Message = "no connection in " + dial.Seconds(time.Since(c.began))
	}
	return e
}

// httpFailure is for answers with an error status.
func (e *Error) httpFailure(err error) {
	text := ""
	if response, is := errors.AsType[*api.ResponseError](err); is {
		text = strings.Join(response.Errors, "; ") // the raw body, if it has no errors array
	}
	e.Message = clean(text)
	switch rule := ruleWord.FindStringSubmatch(text); {
	case rule != nil && (e.Op == opChallenge || e.Op == opLogin):
		e.Kind, e.Rule = KindRefused, attest.Rule(rule[1])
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
		e.Kind = KindFailing
	default:
		e.Kind = KindRejected
	}
}

// ruleWord finds the rule in a refusal of the auth method, also one that this version does not
// know.
var ruleWord = regexp.MustCompile(regexp.QuoteMeta(attest.RefusalPrefix) + `([a-z][a-z0-9-]{0,31})(?:[^a-z0-9-]|$)`)

// transportFailure is for calls that brought no error status: no answer, or one
// that cannot be read.
func (e *Error) transportFailure(err error) {
	var (
		verification *tls.CertificateVerificationError
		redirect     *redirectError
		tooLong      *http.MaxBytesError
		network      net.Error
		name         *dial.NameError
	)
	if request, is := errors.AsType[*url.Error](err); is {
		err = request.Err // without method and URL
	}
	e.Status, e.Message = 0, clean(strings.ReplaceAll(err.Error(), "\n", "; ")) // each address has a line
	switch {
	case errors.As(err, &verification):
		e.badServer(verification)
	case errors.As(err, &redirect):
		e.Kind, e.Status, e.Message = KindRedirect, redirect.status, ""
	case errors.As(err, &tooLong):
		e.Kind, e.Message = KindGarbage, fmt.Sprintf("the answer is longer than %d bytes", tooLong.Limit)
	case errors.As(err, new(tls.RecordHeaderError)), errors.Is(err, http.ErrSchemeMismatch):
		e.Kind, e.Message = KindGarbage, "this port does not speak TLS"
	case errors.As(err, new(*json.SyntaxError)), errors.As(err, new(*json.UnmarshalTypeError)):
		e.Kind, e.Message = KindGarbage, "the answer is not from OpenBao"
	case strings.Contains(e.Message, saysClientCertificate), strings.Contains(e.Message, saysOldTLS):
		e.Kind = KindTLS
	case errors.Is(err, context.Canceled):
		e.Kind, e.Err = KindCancelled, context.Canceled
	case errors.As(err, &name):
		e.Kind, e.Message = KindUnreachable, clean(name.Error())
	case errors.Is(err, syscall.ETIMEDOUT): // the machine is gone, not slow: see limitSilence
	case errors.As(err, &network) && network.Timeout(), errors.Is(err, context.DeadlineExceeded):
		e.Kind, e.Err = KindUnreachable, context.DeadlineExceeded
	}
}

// badServer distinguishes an unknown CA from an invalid certificate. Of an unknown CA it keeps what
// identifies it.
func (e *Error) badServer(verification *tls.CertificateVerificationError) {
	e.invalid = whyInvalid(verification, time.Now())
	if e.invalid != nil {
		e.Kind = KindCertificate
		e.Message = clean(verification.Err.Error())
		return
	}
	e.Kind, e.Message = KindUnknownCA, "the server's certificate is not signed by a CA in ca_file"
	if chain := verification.UnverifiedCertificates; len(chain) > 0 {
		last := chain[len(chain)-1]
		e.Served = &ServedCA{
			Subject: clean(last.Subject.String()), Issuer: clean(last.Issuer.String()), SHA256: fingerprint(last.Raw),
		}
	}
}

// fingerprint is AA:BB:..., as openssl prints it.
func fingerprint(der []byte) string {
	sum := sha256.Sum256(der)
	return strings.ReplaceAll(fmt.Sprintf("% X", sum), " ", ":")
}
