// SPDX-License-Identifier: Apache-2.0

package bao

import (
	"bytes"
	"crypto/sha256"
	"encoding/json"
	"encoding/pem"
	"io"
	"log"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"funlab.casa/omen/attest"
)

// recordedRequest is a request that a fakeNode has received.
type recordedRequest struct {
	method, path string
	header       http.Header
	body         []byte
}

// fakeNode is a TLS server that records all requests and passes them to a handler. It simulates
// failures that are hard to provoke in a real OpenBao.
type fakeNode struct {
	*httptest.Server
	mu       sync.Mutex
	requests []recordedRequest
}

func newFakeNode(t *testing.T, handler http.HandlerFunc) *fakeNode {
	t.Helper()
	n := newUnstartedNode(t, handler)
	n.StartTLS()
	return n
}

// newUnstartedNode returns a fake node that the caller can configure before starting it.
func newUnstartedNode(t *testing.T, handler http.HandlerFunc) *fakeNode {
	t.Helper()
	n := &fakeNode{}
	n.Server = httptest.NewUnstartedServer(n.recordRequests(handler))
	n.Config.ErrorLog = log.New(io.Discard, "", 0)
	t.Cleanup(n.Close)
	return n
}

func (n *fakeNode) recordRequests(handler http.HandlerFunc) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		body, _ := io.ReadAll(r.Body)
		n.mu.Lock()
		n.requests = append(n.requests, recordedRequest{r.Method, r.URL.Path, r.Header.Clone(), body})
		n.mu.Unlock()
		handler(w, r)
	}
}

func (n *fakeNode) receivedRequests() []recordedRequest {
	n.mu.Lock()
	defer n.mu.Unlock()
	return append([]recordedRequest(nil), n.requests...)
}

// writeCAFile writes the certificate of n to a temporary file and returns its path. All nodes from
// newFakeNode share the same certificate.
func writeCAFile(t *testing.T, n *fakeNode) string {
	t.Helper()
	return writeTempFile(t, pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: n.Certificate().Raw}))
}

func writeTempFile(t testing.TB, text []byte) string {
	t.Helper()
	path := filepath.Join(t.TempDir(), "ca.pem")
	if err := os.WriteFile(path, text, 0o600); err != nil {
		t.Fatal(err)
	}
	return path
}

// noRetryTiming tries each node only once, because its retry interval is longer than its retry
// window.
var noRetryTiming = timing{retryWindow: 20 * time.Second, requestTimeout: 10 * time.Second, hedgeDelay: 10 * time.Second, connectedHedgeDelay: 10 * time.Second, retryInterval: time.Hour}

func newClientForNodes(t *testing.T, nodes ...*fakeNode) *Client {
	t.Helper()
	config := Config{CAFile: writeCAFile(t, nodes[0]), AuthPath: "auth/tpm"}
	for _, n := range nodes {
		config.Addresses = append(config.Addresses, n.URL)
	}
	return newTestClient(t, config)
}

func newTestClient(t testing.TB, config Config) *Client {
	t.Helper()
	client, err := New(config)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(client.Close)
	client.timing = noRetryTiming
	return client
}

func challengeRequest() attest.ChallengeRequest {
	return attest.ChallengeRequest{V: attest.Version, Role: "keylime", EKCertificate: []byte{1}, AKPublic: []byte{2}}
}

func loginRequest(n Node) attest.LoginRequest {
	return attest.LoginRequest{V: attest.Version, Role: "keylime", Challenge: []byte{1}, Audience: n.Audience,
		Quote: []byte{2}, Signature: []byte{3}, EventLogHash: make([]byte, sha256.Size)}
}

var validChallenge = &attest.Challenge{
	Challenge:    []byte("sealed"),
	PCRSelection: attest.Selection{Bank: "sha256", PCRs: []int{0, 7}},
	Kind:         attest.KindKnown,
	Nonce:        bytes.Repeat([]byte{7}, attest.SecretSize),
}

// respond writes response as JSON with status 200.
func respond(w http.ResponseWriter, response map[string]any) {
	w.Header().Set("Content-Type", "application/json")
	_ = json.NewEncoder(w).Encode(response)
}

// errorHandler returns a handler that responds with an error in OpenBao's format.
func errorHandler(status int, texts ...string) http.HandlerFunc {
	return func(w http.ResponseWriter, _ *http.Request) {
		w.WriteHeader(status)
		_ = json.NewEncoder(w).Encode(map[string]any{"errors": texts})
	}
}

// healthyHandler responds to challenge, login, sign and health requests like a working OpenBao.
func healthyHandler(w http.ResponseWriter, r *http.Request) {
	switch {
	case strings.HasSuffix(r.URL.Path, "/challenge"):
		respond(w, map[string]any{"request_id": "1", "data": validChallenge})
	case strings.HasSuffix(r.URL.Path, "/login"):
		respond(w, map[string]any{"request_id": "2", "auth": map[string]any{
			"client_token": secretToken, "lease_duration": 120,
			"metadata": map[string]string{"host": "spire", "role": "keylime"},
		}})
	case strings.Contains(r.URL.Path, "/sign/"):
		respond(w, map[string]any{"request_id": "3", "data": map[string]any{
			"certificate": "leaf", "issuing_ca": "int", "ca_chain": []string{"int", "root"}, "serial_number": "01"}})
	case r.URL.Path == "/v1/sys/health":
		respond(w, map[string]any{"initialized": true, "sealed": false, "standby": true, "version": "2.7.2",
			"server_time_utc": time.Now().Unix()})
	default:
		errorHandler(http.StatusNotFound, "no handler for route")(w, r)
	}
}

const secretToken = "b.AAAAAQ-secret-token-of-the-test"
