// SPDX-License-Identifier: Apache-2.0

// Package stall imitates an HTTP server that stops responding.
package stall

import "net/http"

// Handler waits until the client gives up, and then aborts the connection.
//
// It must not return normally, because net/http would then complete the response. A TLS client
// announces that it is closing before it closes the socket, and could read that response in between.
func Handler(_ http.ResponseWriter, r *http.Request) {
	<-r.Context().Done()
	panic(http.ErrAbortHandler)
}
