// SPDX-License-Identifier: Apache-2.0

package plugin

import (
	"context"
	"errors"
	"net/http"
	"strconv"
	"strings"

	"github.com/openbao/openbao/sdk/v2/logical"

	"funlab.casa/omen/attest"
)

// clientError converts err into the error that an unauthenticated client receives.
//
// For a refusal, the client gets only the rule and its HTTP status, and the detail is logged. The
// result must not be wrapped, because OpenBao's plugin protocol checks only the error's concrete
// type.
//
// Any other error is treated as a storage error. Errors whose text makes OpenBao forward the
// request are returned unchanged. For the rest, the client learns only that storage failed.
func (b *backend) clientError(req *logical.Request, err error) error {
	var r *attest.Refusal
	if !errors.As(err, &r) {
		return b.storageError(req, err)
	}
	b.stats.countRefusal(r.Rule)
	log := b.Logger().Info
	if r.Rule == attest.RuleInternal {
		log = b.Logger().Error
	}
	log("refused", "rule", string(r.Rule), "detail", quoteDetail(r.Detail), "path", req.Path, "remote", remoteAddr(req))
	return logical.CodedError(r.Rule.Status(), r.Public())
}

// storageFailedMessage is the error text for a storage failure. Such a failure is deliberately not
// reported as a refusal, because the same request may succeed later.
const storageFailedMessage = "omen: storage failed"

func (b *backend) storageError(req *logical.Request, err error) error {
	if logical.ShouldForward(err) {
		return err
	}
	if errors.Is(err, context.Canceled) || strings.Contains(err.Error(), context.Canceled.Error()) {
		// The client has disconnected. Log this at debug level only, since ten thousand hosts may
		// do so at once.
		b.Logger().Debug("client closed the request", "path", req.Path, "remote", remoteAddr(req))
		return logical.CodedError(http.StatusServiceUnavailable, storageFailedMessage)
	}
	b.Logger().Error(storageFailedMessage, "detail", quoteDetail(err.Error()), "path", req.Path, "remote", remoteAddr(req))
	return logical.CodedError(http.StatusInternalServerError, storageFailedMessage)
}

// maxDetailLength limits the detail that one refusal can write to the log, in bytes. It leaves room
// for the name and URL of a missing issuer.
const maxDetailLength = 600

// quoteDetail truncates and quotes text that may contain client input, so that it is safe in a
// terminal or a log.
func quoteDetail(detail string) string {
	if len(detail) > maxDetailLength {
		detail = detail[:maxDetailLength] + "…"
	}
	return strconv.QuoteToASCII(detail)
}

func remoteAddr(req *logical.Request) string {
	if req.Connection == nil {
		return ""
	}
	return req.Connection.RemoteAddr
}
