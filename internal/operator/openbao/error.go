// SPDX-License-Identifier: Apache-2.0

package openbao

import (
	"cmp"
	"errors"
	"fmt"
	"net/http"
	"strings"

	"github.com/openbao/openbao/api/v2"

	"funlab.casa/omen/internal/util/errhint"
	"funlab.casa/omen/internal/util/termsafe"
)

// Denied reports whether OpenBao refused a call for want of a permission.
func Denied(err error) bool { return statusCode(err) == http.StatusForbidden }

// Answered reports whether OpenBao gave an answer at all.
func Answered(err error) bool { return statusCode(err) != 0 }

func statusCode(err error) int {
	var responseErr *api.ResponseError
	if errors.As(err, &responseErr) {
		return responseErr.StatusCode
	}
	return 0
}

// requestError returns the error of a request with its hint, or nil if err is nil.
func requestError(verb, path string, err error) error {
	if err == nil {
		return nil
	}
	if errors.As(err, new(*http.MaxBytesError)) {
		err = errors.New("the answer is longer than 64 MiB")
	}
	return &errhint.Error{Err: &Error{Verb: verb, Path: path, Err: err}, Hint: hintFor(verb, path, err)}
}

func hintFor(verb, path string, err error) string {
	switch {
	case NotLoaded(err):
		return "OpenBao has not loaded the plugin of this mount, so no host can log in. Find out why: omen audit"
	case isNotFound(err, msgUnsupportedPath):
		return "check that OpenBao and its plugin are as new as omen"
	case Denied(err):
		if verb == "list" {
			path += "/" // as policies see it
		}
		return "log in with a token that is allowed to do this (" + termsafe.Command("bao", "token", "capabilities", path) +
			" shows what this one may do). If that is refused too, the token may have expired: bao login"
	case statusCode(err) == http.StatusTooManyRequests:
		return "try again later, or raise the limit: BAO_NAMESPACE= bao list sys/quotas/rate-limit"
	case statusCode(err) == http.StatusServiceUnavailable && strings.Contains(err.Error(), "sealed"):
		return "unseal it (bao operator unseal), or restart it if it unseals itself"
	case statusCode(err) == http.StatusInternalServerError && strings.Contains(err.Error(), "internal error"):
		return "OpenBao's log has the cause. A common one is a full disk under its audit log"
	default:
		return environmentAddress.hint(err)
	}
}

// Error is a call that failed.
type Error struct {
	Verb, Path string
	Err        error
}

// Error says the cause without the request's address and headers, which the library adds.
func (e *Error) Error() string {
	var responseErr *api.ResponseError
	if !errors.As(e.Err, &responseErr) {
		return fmt.Sprintf("%s %s: %v", e.Verb, e.Path, e.Err)
	}
	message := cmp.Or(termsafe.Short(strings.Join(responseErr.Errors, "; "), 1000), http.StatusText(responseErr.StatusCode))
	return fmt.Sprintf("%s %s: HTTP %d: %s", e.Verb, e.Path, responseErr.StatusCode, message)
}

// Unwrap returns the cause.
func (e *Error) Unwrap() error { return e.Err }

// Unreachable reports whether a request got no answer.
func Unreachable(err error) bool { return errors.As(err, new(*Error)) && !Answered(err) }

// isTemporary reports whether the same request may succeed later.
func isTemporary(err error) bool {
	code := statusCode(err)
	return Unreachable(err) || code == http.StatusPreconditionFailed || code == http.StatusTooManyRequests || code >= http.StatusInternalServerError
}
