// SPDX-License-Identifier: Apache-2.0

package bao

import (
	"errors"
	"net/http"
	"slices"
)

// IsUnreachable reports whether a request did not get through to OpenBao, directly or by a proxy.
func IsUnreachable(err error) bool {
	e, ok := errors.AsType[*Error](err)
	if !ok || e.Kind == KindSealed {
		return false
	}
	proxyErrors := []int{http.StatusBadGateway, http.StatusServiceUnavailable, http.StatusGatewayTimeout}
	return e.Kind == KindUnreachable || (e.Retryable() && slices.Contains(proxyErrors, e.Status))
}
