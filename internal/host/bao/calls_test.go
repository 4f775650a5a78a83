// SPDX-License-Identifier: Apache-2.0

package bao

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"funlab.casa/omen/internal/testutil/stall"
)

// TestChallengeLoginAndSign runs a complete exchange, and checks the path and headers of each
// request.
func TestChallengeLoginAndSign(t *testing.T) {
	n := newFakeNode(t, healthyHandler)
	client := newTestClient(t, Config{Addresses: []string{n.URL}, CAFile: writeCAFile(t, n), Namespace: "/team/a/", AuthPath: "/auth/tpm/"})
	challenge, node, err := client.Challenge(t.Context(), challengeRequest())
	if err != nil {
		t.Fatal(err)
	}
	if diff := cmp.Diff(validChallenge, challenge); diff != "" {
		t.Errorf("challenge (-want +got):\n%s", diff)
	}
	if want := n.URL + "|team/a/|auth/tpm"; node.Audience != want || node.Address != n.URL {
		t.Errorf("node %+v, want audience %s", node, want)
	}
	session, err := client.Login(t.Context(), node, loginRequest(node))
	if err != nil {
		t.Fatal(err)
	}
	if session.Host != "spire" || session.TTL != 2*time.Minute || session.Metadata["role"] != "keylime" || session.Node != node {
		t.Errorf("session %+v", session)
	}
	signed, err := client.Sign(t.Context(), session, "pki_int", "spire.server", []byte("csr"), 24*time.Hour)
	if err != nil {
		t.Fatal(err)
	}
	if diff := cmp.Diff(&SignResponse{"leaf", "int", []string{"int", "root"}}, signed); diff != "" {
		t.Errorf("signed (-want +got):\n%s", diff)
	}
	checkRequests(t, n.receivedRequests())
}

func checkRequests(t *testing.T, requests []recordedRequest) {
	t.Helper()
	var paths []string
	for i, r := range requests {
		paths = append(paths, r.method+" "+r.path)
		token := r.header.Get("X-Vault-Token")
		want := ""
		if i == 2 { // only the sign request is authenticated
			want = secretToken
		}
		if token != want {
			t.Errorf("%s carries the token %q, want %q", r.path, token, want)
		}
		if got := r.header.Get("X-Vault-Namespace"); got != "team/a" {
			t.Errorf("%s: namespace %q", r.path, got)
		}
		if got := r.header.Values("X-Vault-Inconsistent"); !slices.Equal(got, []string{"await-state", "forward-active-node"}) {
			t.Errorf("%s: consistency %q", r.path, got)
		}
	}
	want := []string{"PUT /v1/auth/tpm/challenge", "PUT /v1/auth/tpm/login", "PUT /v1/pki_int/sign/spire.server"}
	if diff := cmp.Diff(want, paths); diff != "" {
		t.Fatalf("requests (-want +got):\n%s", diff)
	}
	var parameters map[string]any
	if err := json.Unmarshal(requests[2].body, &parameters); err != nil {
		t.Fatal(err)
	}
	if diff := cmp.Diff(map[string]any{"csr": "csr", "ttl": "86400s", "format": "pem"}, parameters); diff != "" {
		t.Errorf("sign parameters (-want +got):\n%s", diff)
	}
}

// The storage index from one node's response must be sent with the next request, even if that goes
// to a different node.
func TestStorageIndexIsSharedBetweenNodes(t *testing.T) {
	first := newFakeNode(t, func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("X-Vault-Index", "aW5kZXg=")
		healthyHandler(w, r)
	})
	second := newFakeNode(t, healthyHandler)
	client := newClientForNodes(t, first, second)
	if _, _, err := client.Challenge(t.Context(), challengeRequest()); err != nil {
		t.Fatal(err)
	}
	session := &Session{Node: client.Nodes()[1]}
	if _, err := client.Sign(t.Context(), session, "pki", "a.server", nil, time.Hour); err != nil {
		t.Fatal(err)
	}
	if len(first.receivedRequests()) != 1 || len(second.receivedRequests()) != 1 {
		t.Fatalf("requests: %d and %d; Sign must begin at the session's node", len(first.receivedRequests()), len(second.receivedRequests()))
	}
	if got := second.receivedRequests()[0].header.Get("X-Vault-Index"); got != "aW5kZXg=" {
		t.Errorf("index %q", got)
	}
}

func TestSignRejectsInvalidPathOrRole(t *testing.T) {
	n := newFakeNode(t, healthyHandler)
	client := newClientForNodes(t, n)
	session := &Session{Node: client.Nodes()[0]}
	for _, tc := range [][2]string{
		{"pki_int/../sys", "a.server"}, {"pki_int", "../issue/a"}, {"pki_int", "a/b"}, {"", "a.server"}, {"pki_int", ""},
		{"pki int", "a.server"}, {"pki_int", "a.server?x"}, {"pki_int", "a%2fb"}, {"pki_int", ".."}, {"pki_int", "a\n"},
	} {
		if _, err := client.Sign(t.Context(), session, tc[0], tc[1], nil, time.Hour); err == nil {
			t.Errorf("path %q, role %q: accepted", tc[0], tc[1])
		}
	}
	if len(n.receivedRequests()) != 0 {
		t.Errorf("%d requests were sent", len(n.receivedRequests()))
	}
}

func TestInvalidRequestsAreNotSent(t *testing.T) {
	n := newFakeNode(t, healthyHandler)
	client := newClientForNodes(t, n)
	incompleteRequest := challengeRequest()
	incompleteRequest.AKPublic = nil
	if _, _, err := client.Challenge(t.Context(), incompleteRequest); err == nil {
		t.Error("challenge: incomplete request sent")
	}
	node := client.Nodes()[0]
	otherNode := Node{Address: "https://other:8200", Audience: "https://other:8200||auth/tpm"}
	for name, login := range map[string]func() error{
		"unknown node": func() error {
			_, err := client.Login(t.Context(), otherNode, loginRequest(otherNode))
			return err
		},
		"audience of another node": func() error {
			_, err := client.Login(t.Context(), node, loginRequest(otherNode))
			return err
		},
	} {
		if login() == nil {
			t.Errorf("%s: login sent", name)
		}
	}
	if len(n.receivedRequests()) != 0 {
		t.Errorf("%d requests were sent", len(n.receivedRequests()))
	}
}

func TestLoginRejectsInvalidAuthBlock(t *testing.T) {
	validAuth := func() map[string]any {
		return map[string]any{"client_token": secretToken, "lease_duration": 120, "metadata": map[string]string{"host": "spire"}}
	}
	for name, mutate := range map[string]func(auth map[string]any){
		"no token":            func(a map[string]any) { delete(a, "client_token") },
		"token with newline":  func(a map[string]any) { a["client_token"] = "a\nb" },
		"endless token":       func(a map[string]any) { a["client_token"] = fmt.Sprintf("%09000d", 1) },
		"no lifetime":         func(a map[string]any) { delete(a, "lease_duration") },
		"no host":             func(a map[string]any) { delete(a, "metadata") },
		"host with dot":       func(a map[string]any) { a["metadata"] = map[string]string{"host": "spire.server"} },
		"host with slash":     func(a map[string]any) { a["metadata"] = map[string]string{"host": "a/b"} },
		"host in upper case":  func(a map[string]any) { a["metadata"] = map[string]string{"host": "Spire"} },
		"metadata of numbers": func(a map[string]any) { a["metadata"] = map[string]int{"host": 1} },
	} {
		t.Run(name, func(t *testing.T) {
			auth := validAuth()
			mutate(auth)
			n := newFakeNode(t, func(w http.ResponseWriter, _ *http.Request) { respond(w, map[string]any{"auth": auth}) })
			client := newClientForNodes(t, n)
			session, err := client.Login(t.Context(), client.Nodes()[0], loginRequest(client.Nodes()[0]))
			if e := asError(t, err); e.Kind != KindBadResponse || session != nil {
				t.Errorf("session %v, error %v", session, err)
			}
		})
	}
}

func TestHealth(t *testing.T) {
	healthyNode := newFakeNode(t, healthyHandler)
	sealedNode := newFakeNode(t, func(w http.ResponseWriter, _ *http.Request) {
		respond(w, map[string]any{"initialized": true, "sealed": true, "version": "2.7.2\x1b[2J"})
	})
	deadNode := newFakeNode(t, healthyHandler)
	client := newClientForNodes(t, healthyNode, sealedNode, deadNode)
	deadNode.Close()
	got := client.Health(t.Context())
	if len(got) != 3 {
		t.Fatalf("%d answers", len(got))
	}
	if h := got[0]; h.Err != nil || !h.Initialized || h.Sealed || !h.Standby || h.Version != "2.7.2" || h.ClockOffset.Abs() > 5*time.Second {
		t.Errorf("good node: %+v", h)
	}
	if h := got[1]; h.Err != nil || !h.Sealed || h.Version != "2.7.2\uFFFD[2J" {
		t.Errorf("sealed node: %+v", h)
	}
	if h := got[2]; h.Err == nil || h.Err.Kind != KindUnreachable || h.Err.Op != "health" {
		t.Errorf("dead node: %+v", h)
	}
}

func TestHealthOfAnotherServiceIsAnError(t *testing.T) {
	other := newFakeNode(t, func(w http.ResponseWriter, _ *http.Request) { respond(w, map[string]any{"status": "ok"}) })
	if h := newClientForNodes(t, other).Health(t.Context())[0]; h.Err == nil || h.Err.Kind != KindBadResponse {
		t.Errorf("got %+v", h)
	}
}

func TestCancelDuringCooldown(t *testing.T) {
	ctx, cancel := context.WithCancel(t.Context())
	n := newFakeNode(t, func(w http.ResponseWriter, r *http.Request) {
		errorHandler(503, "Vault is sealed")(w, r)
		time.AfterFunc(20*time.Millisecond, cancel)
	})
	client := newClientForNodes(t, n)
	client.timing = timing{retryWindow: time.Minute, requestTimeout: time.Second, hedgeDelay: time.Second, connectedHedgeDelay: time.Second, retryInterval: 10 * time.Second}
	_, _, err := client.Challenge(ctx, challengeRequest())
	if e := asError(t, err); e.Kind != KindCancelled || e.Retryable() || e.Op != opChallenge {
		t.Errorf("error %v", err)
	}
}

func TestCancelDuringRequest(t *testing.T) {
	ctx, cancel := context.WithCancel(t.Context())
	n := newFakeNode(t, func(w http.ResponseWriter, r *http.Request) {
		cancel()
		stall.Handler(w, r)
	})
	_, _, err := newClientForNodes(t, n).Challenge(ctx, challengeRequest())
	if e := asError(t, err); e.Kind != KindCancelled || e.Retryable() || !errors.Is(err, context.Canceled) {
		t.Errorf("error %v", err)
	}
}
