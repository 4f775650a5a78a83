// SPDX-License-Identifier: Apache-2.0

//go:build long

package openbao

import (
	"crypto/tls"
	"net/http"
	"net/http/httptest"
	"testing"
	"time"

	"funlab.casa/omen/internal/util/sleep"
)

// Over a satellite or modem connection, the handshake and the response can each take many seconds.
func TestClientToleratesSlowNetwork(t *testing.T) {
	handler := http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		sleep.For(r.Context(), 6*time.Second)
		_, _ = w.Write([]byte(`{"data": {"answered": true}}`))
	})
	slow := httptest.NewUnstartedServer(handler)
	slow.TLS = &tls.Config{GetConfigForClient: func(hello *tls.ClientHelloInfo) (*tls.Config, error) {
		sleep.For(hello.Context(), 11*time.Second) // the library's default timeout is 10 seconds
		return nil, nil
	}}
	slow.StartTLS()
	defer slow.Close()
	c := connectToHandler(t, handler).WithAddress(slow.URL, "") // all httptest servers share one certificate
	chains := c.VerifiedChains()
	fields := c.Read("any")
	if len(chains) == 0 || fields["answered"] != true {
		t.Errorf("%v, %v: %v", chains, fields, c.Err())
	}
}
