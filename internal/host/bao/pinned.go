// SPDX-License-Identifier: Apache-2.0

package bao

import (
	"context"
	"crypto/sha256"
	"crypto/tls"
	"fmt"
	"io"
	"net/http"
	"net/url"

	"github.com/openbao/openbao/api/v2"

	"funlab.casa/omen/internal/util/dial"
)

// opJoin is the operation that fetches the join document.
const opJoin = "join"

// FetchPinned fetches the document at an API path, and returns it only if its hex SHA-256 digest
// equals digest.
//
// It does not verify the server's certificate, because a joining host does not have a CA yet. As
// precautions, it sends nothing but the path, reads at most limit bytes, follows no redirects, and
// closes the connection after the response.
//
// All errors are of type [*Error].
func FetchPinned(ctx context.Context, address, path, digest string, limit int64) ([]byte, error) {
	u, err := url.Parse(address)
	if err != nil || checkAddress(address) != nil || u.Host == "" || address != "https://"+u.Host || !isValidNamespace(path) {
		return nil, &Error{Op: opJoin, Address: "join", Kind: KindRejected, Message: "address must have the form https://host:port"}
	}
	u.Path = "/v1/" + path
	ctx, cancel := context.WithTimeout(ctx, dial.RequestTimeout)
	defer cancel()
	call := new(Client).newCall(opJoin, Node{Address: address})
	body, err := call.getUnverified(call.withTrace(ctx), u.String(), limit)
	if err != nil {
		e := call.classify(err)
		if e.isNotFound() && e.Message == "" {
			e.Message = "no document has this SHA-256"
		}
		return nil, e
	}
	if fmt.Sprintf("%x", sha256.Sum256(body)) != digest {
		return nil, call.newError(KindBadResponse, "the document in the response has a different SHA-256")
	}
	return body, nil
}

// getUnverified sends a GET request without verifying the server's certificate, and returns at most
// limit bytes. Only [FetchPinned] may call it, because that function checks the digest of the
// response.
func (c *call) getUnverified(ctx context.Context, rawURL string, limit int64) (body []byte, err error) {
	transport := newTransport(nil, "")
	transport.TLSClientConfig = &tls.Config{MinVersion: tls.VersionTLS13, InsecureSkipVerify: true} //nolint:gosec // the caller verifies the digest of the response
	transport.DisableKeepAlives = true
	defer transport.CloseIdleConnections()
	request, err := http.NewRequestWithContext(ctx, http.MethodGet, rawURL, nil)
	if err != nil {
		return nil, err
	}
	request.Header.Set("User-Agent", "") // an empty value suppresses the header
	response, err := boundedTransport{inner: transport}.RoundTrip(request)
	if err != nil {
		return nil, err
	}
	defer response.Body.Close()
	apiResponse := &api.Response{Response: response}
	c.recordResponse(apiResponse)
	if err := apiResponse.Error(); err != nil {
		return nil, err
	}
	body, err = io.ReadAll(http.MaxBytesReader(nil, response.Body, limit))
	if err != nil {
		return body, err
	}
	// The body may be incomplete if the context was canceled during the read.
	return body, ctx.Err()
}
