// SPDX-License-Identifier: Apache-2.0

package openbao

import (
	"cmp"
	"errors"
	"fmt"
	"net/http"
	"os"
	"strings"

	"github.com/openbao/openbao/api/v2"

	"funlab.casa/omen/internal/util/errhint"
	"funlab.casa/omen/internal/util/termsafe"
)

// IsDenied reports whether OpenBao rejected a request for lack of permission (HTTP 403).
func IsDenied(err error) bool { return statusCode(err) == http.StatusForbidden }

// IsResponseError reports whether err is an HTTP error response from OpenBao.
func IsResponseError(err error) bool { return statusCode(err) != 0 }

func statusCode(err error) int {
	var responseErr *api.ResponseError
	if errors.As(err, &responseErr) {
		return responseErr.StatusCode
	}
	return 0
}

// requestError wraps the error of a request in an [Error] and adds a hint. It returns nil if err is
// nil.
func requestError(verb, path string, err error) error {
	if err == nil {
		return nil
	}
	if errors.As(err, new(*http.MaxBytesError)) {
		err = errors.New("the response is longer than 64 MiB")
	}
	return &errhint.Error{Err: &Error{Verb: verb, Path: path, Err: err}, Hint: hintFor(verb, path, err)}
}

func hintFor(verb, path string, err error) string {
	switch {
	case IsPluginNotLoaded(err):
		return "OpenBao has not loaded the plugin of this mount, so no host can log in. To find out why, run: omen audit"
	case isNotFound(err, msgUnsupportedPath):
		return "check that OpenBao and the plugin are not older than omen"
	case IsDenied(err):
		if verb == "list" {
			path += "/" // policies match list requests with a trailing slash
		}
		return "log in with a token that is allowed to do this (" + termsafe.Command("bao", "token", "capabilities", path) +
			" shows what this one may do). If that is refused too, " + ExpiredTokenHint()
	case statusCode(err) == http.StatusTooManyRequests:
		return "try again later, or raise the limit: BAO_NAMESPACE= bao list sys/quotas/rate-limit"
	case statusCode(err) == http.StatusServiceUnavailable && strings.Contains(err.Error(), "sealed"):
		return `unseal OpenBao with "bao operator unseal". If it uses auto-unseal, its log says why it is sealed`
	case statusCode(err) == http.StatusInternalServerError && strings.Contains(err.Error(), "internal error"):
		return "check OpenBao's log for the cause. A common one is that the disk with the audit log is full"
	case strings.Contains(err.Error(), "active cluster node not found"):
		return "the cluster has no leader. Check that most of its nodes are running, unsealed and connected, and have free disk space"
	default:
		return environmentAddress.hint(err)
	}
}

// ExpiredTokenHint names the variable that would override a new login, if one is set.
func ExpiredTokenHint() string {
	for _, variable := range []string{"BAO_TOKEN", "VAULT_TOKEN"} {
		if os.Getenv(variable) != "" {
			return "the token in " + variable + " may have expired. Unset that variable, and run: bao login"
		}
	}
	return "the token may have expired: bao login"
}

// Error describes a failed request.
type Error struct {
	Verb, Path string
	Err        error
}

// Error returns a message without the request's URL and headers, which the client library would
// include.
func (e *Error) Error() string {
	var responseErr *api.ResponseError
	if !errors.As(e.Err, &responseErr) {
		return fmt.Sprintf("%s %s: %v", e.Verb, e.Path, e.Err)
	}
	message := cmp.Or(termsafe.ShortLine(strings.Join(responseErr.Errors, "; "), 1000), http.StatusText(responseErr.StatusCode))
	return fmt.Sprintf("%s %s: HTTP %d: %s", e.Verb, e.Path, responseErr.StatusCode, message)
}

// Unwrap returns the underlying error.
func (e *Error) Unwrap() error { return e.Err }

// IsUnreachable reports whether err is from a request that got no response.
func IsUnreachable(err error) bool { return errors.As(err, new(*Error)) && !IsResponseError(err) }

// isTemporary reports whether a failed request may succeed if it is retried later.
func isTemporary(err error) bool {
	code := statusCode(err)
	return IsUnreachable(err) || code == http.StatusPreconditionFailed || code == http.StatusTooManyRequests || code >= http.StatusInternalServerError
}

// UninitializedHint is the hint for a server that reports that it is not initialized.
const UninitializedHint = `if this node had data, check that its storage is mounted. A new node of a cluster must join that cluster. ` +
	`For a first installation, see "Initialize and unseal OpenBao" in /usr/share/doc/omen/docs/getting-started.md`
