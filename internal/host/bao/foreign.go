// SPDX-License-Identifier: Apache-2.0

package bao

import (
	"bytes"
	"errors"
	"io"
	"net/http"
	"strings"

	"funlab.casa/omen/internal/shared/baoresponse"
)

// A foreign response comes from a proxy or another service in place of OpenBao, so it says nothing about
// OpenBao's policies, mounts or records. A status of 500 or more never counts as foreign, because a load
// balancer sends such a response when OpenBao itself is down.

const foreignHint = "this response is not from OpenBao. Check that the address is right, and that any proxy in front of OpenBao admits this host and this request"

// IsForeign reports whether err is from a response that OpenBao did not send.
func IsForeign(err error) bool {
	e, ok := errors.AsType[*Error](err)
	return ok && e.isForeign
}

// isForeignRejection reports whether a response has a 4xx status, and a body that is not in OpenBao's
// format. The body stays readable.
func isForeignRejection(response *http.Response) bool {
	if response.StatusCode < 400 || response.StatusCode >= 500 {
		return false
	}
	body, err := io.ReadAll(response.Body) // boundedTransport limits the size
	response.Body = struct {
		io.Reader
		io.Closer
	}{io.MultiReader(bytes.NewReader(body), response.Body), response.Body}
	if err != nil {
		return false // the next read returns the same error
	}
	return baoresponse.IsForeign(body)
}

// isForeignRedirect reports whether a redirect leads outside OpenBao's API, as to a proxy's login page. A
// standby node redirects to the same path on the active node.
func isForeignRedirect(response *http.Response) bool {
	location, err := response.Location()
	return err != nil || !strings.HasPrefix(location.Path, "/v1/")
}
