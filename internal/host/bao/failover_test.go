// SPDX-License-Identifier: Apache-2.0

package bao

import (
	"context"
	"crypto/x509"
	"errors"
	"net/http"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"funlab.casa/omen/internal/testutil/stall"
)

func TestFailoverSkipsBadNode(t *testing.T) {
	untrustedNode := newSelfSignedNode(t, func(*x509.Certificate) {})
	for name, newBadNode := range map[string]func() *fakeNode{
		"dead": func() *fakeNode {
			n := newFakeNode(t, healthyHandler)
			n.Close()
			return n
		},
		"sealed":     func() *fakeNode { return newFakeNode(t, errorHandler(503, "Vault is sealed")) },
		"redirect":   func() *fakeNode { return newFakeNode(t, errorHandler(307)) },
		"lagging":    func() *fakeNode { return newFakeNode(t, errorHandler(412)) },
		"garbage":    func() *fakeNode { return newFakeNode(t, errorHandler(200)) },
		"unknown CA": func() *fakeNode { return untrustedNode },
		"silent":     silentNodeFactory(t),
	} {
		t.Run(name, func(t *testing.T) {
			good := newFakeNode(t, healthyHandler)
			bad := newBadNode()
			client := newTestClient(t, Config{Addresses: []string{bad.URL, good.URL}, CAFile: writeCAFile(t, good), AuthPath: "auth/tpm"})
			client.timing = timing{retryWindow: 20 * time.Second, requestTimeout: time.Second, hedgeDelay: time.Second, connectedHedgeDelay: time.Second, retryInterval: 50 * time.Millisecond}
			_, node, err := client.Challenge(t.Context(), challengeRequest())
			if err != nil {
				t.Fatal(err)
			}
			if node != client.Nodes()[1] {
				t.Errorf("answered by %s", node.Address)
			}
		})
	}
}

func silentNodeFactory(t *testing.T) func() *fakeNode {
	return func() *fakeNode {
		return newFakeNode(t, stall.Handler)
	}
}

// A hung node must delay the next node only by the hedge delay, not by the request timeout. A
// response from an earlier node must still be accepted after the next request has started.
func TestFailoverBypassesHungNode(t *testing.T) {
	hungNode, healthyNode := silentNodeFactory(t)(), newFakeNode(t, healthyHandler)
	client := newClientForNodes(t, hungNode, healthyNode)
	client.timing = timing{retryWindow: time.Hour, requestTimeout: time.Hour, hedgeDelay: 20 * time.Millisecond, connectedHedgeDelay: 20 * time.Millisecond, retryInterval: time.Hour}
	if _, node, err := client.Challenge(t.Context(), challengeRequest()); err != nil || node.Address != healthyNode.URL {
		t.Errorf("answered by %q, %v", node.Address, err)
	}
	client = newClientForNodes(t, healthyNode, hungNode)
	client.timing.hedgeDelay = 0
	client.timing.connectedHedgeDelay = 0
	if _, node, err := client.Challenge(t.Context(), challengeRequest()); err != nil || node.Address != healthyNode.URL {
		t.Errorf("answered by %q, %v", node.Address, err)
	}
}

// Concurrent sign requests to two nodes could issue two certificates.
func TestSignIsNeverHedged(t *testing.T) {
	slowNode := newFakeNode(t, func(w http.ResponseWriter, r *http.Request) {
		select {
		case <-time.After(100 * time.Millisecond):
			healthyHandler(w, r)
		case <-r.Context().Done():
		}
	})
	other := newFakeNode(t, healthyHandler)
	client := newClientForNodes(t, slowNode, other)
	client.timing.hedgeDelay = time.Millisecond
	client.timing.connectedHedgeDelay = time.Millisecond
	if _, err := client.Sign(t.Context(), &Session{Node: client.Nodes()[0]}, "pki", "a.server", nil, time.Hour); err != nil {
		t.Fatal(err)
	}
	if len(other.receivedRequests()) != 0 {
		t.Error("a second node received the request")
	}
}

// A node that failed in one call is skipped by the next call. If the other nodes fail too, the
// error still includes the skipped node.
func TestCooldownIsSharedBetweenCalls(t *testing.T) {
	dead, good := newFakeNode(t, healthyHandler), newFakeNode(t, healthyHandler)
	client := newClientForNodes(t, dead, good)
	node := client.Nodes()[0]
	dead.Close()
	if _, err := client.Login(t.Context(), node, loginRequest(node)); !asError(t, err).NeedsNewChallenge() {
		t.Fatalf("error %v", err)
	}
	good.Close()
	_, _, err := client.Challenge(t.Context(), challengeRequest())
	e := asError(t, err)
	if e.Kind != KindUnreachable || e.Op != opChallenge || len(e.OtherFailures) != 1 {
		t.Errorf("error %v", err)
	}
}

func TestFailoverRespectsDeadlineAndCancellation(t *testing.T) {
	client := newClientForNodes(t, newFakeNode(t, healthyHandler))
	client.timing.retryWindow = -time.Second
	_, _, err := client.Challenge(t.Context(), challengeRequest())
	if e := asError(t, err); e.Kind != KindUnreachable || e.Op != opChallenge || !errors.Is(err, context.DeadlineExceeded) {
		t.Errorf("error %v", err)
	}
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	_, _, err = newClientForNodes(t, newFakeNode(t, healthyHandler)).Challenge(ctx, challengeRequest())
	if e := asError(t, err); e.Kind != KindCancelled || !errors.Is(err, context.Canceled) {
		t.Errorf("error %v", err)
	}
}

// The test uses a three-node cluster without a leader. Each node must be tried once per retry
// interval, and the three requests must be evenly staggered.
func TestFailoverSpreadsRetriesEvenly(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		client := &Client{cooldowns: new(cooldownTable)}
		client.timing = timing{retryWindow: 30 * time.Second, requestTimeout: 15 * time.Second, hedgeDelay: 2 * time.Second, connectedHedgeDelay: 2 * time.Second, retryInterval: time.Second}
		nodes := []Node{{Address: "a"}, {Address: "b"}, {Address: "c"}}
		lastByNode := map[string]time.Time{}
		var lastRequest time.Time
		requests := 0
		start := time.Now()
		_, err := runFailover(t.Context(), client.newFailover(opChallenge, nodes), func(_ context.Context, n Node) (int, *Error) {
			now := time.Now()
			if gap := now.Sub(lastByNode[n.Address]); gap < time.Second {
				t.Errorf("%s asked again after %s", n.Address, gap)
			}
			if gap := now.Sub(lastRequest); now.Sub(start) > 2*time.Second && gap > 340*time.Millisecond {
				t.Errorf("no request for %s", gap)
			}
			lastByNode[n.Address] = now
			lastRequest = now
			requests++
			return 0, &Error{Op: opChallenge, Address: n.Address, Kind: KindRedirect}
		})
		if e := asError(t, err); e.Kind != KindRedirect || requests < 80 || requests > 90 {
			t.Errorf("%v after %d requests", err, requests)
		}
	})
}

func TestFailoverStopsAtPermanentError(t *testing.T) {
	rejectingNode, healthyNode := newFakeNode(t, errorHandler(403, "omen: refused: role")), newFakeNode(t, healthyHandler)
	client := newClientForNodes(t, rejectingNode, healthyNode)
	client.timing.retryInterval = time.Millisecond
	_, _, err := client.Challenge(t.Context(), challengeRequest())
	if e := asError(t, err); e.Kind != KindRefused || e.Rule != "role" {
		t.Errorf("error %v", err)
	}
	if len(healthyNode.receivedRequests()) != 0 {
		t.Error("the next node received a request")
	}
}

// A node that is not OpenBao is tried only once, and the others are retried until the deadline. The
// error must mention all nodes.
func TestFailoverErrorListsAllNodes(t *testing.T) {
	sealed := newFakeNode(t, errorHandler(503, "Vault is sealed"))
	nonOpenBaoNode := newFakeNode(t, errorHandler(200))
	dead := newFakeNode(t, healthyHandler)
	client := newClientForNodes(t, nonOpenBaoNode, dead, sealed)
	dead.Close()
	client.timing = timing{retryWindow: 2 * time.Second, requestTimeout: 2 * time.Second, hedgeDelay: 2 * time.Second, connectedHedgeDelay: 2 * time.Second, retryInterval: 50 * time.Millisecond}
	_, _, err := client.Challenge(t.Context(), challengeRequest())
	e := asError(t, err)
	if e.Kind != KindSealed || !strings.Contains(err.Error(), nonOpenBaoNode.URL+": bad-response") || !strings.Contains(err.Error(), dead.URL+": unreachable") {
		t.Errorf("error %v", err)
	}
	if len(nonOpenBaoNode.receivedRequests()) != 1 || len(sealed.receivedRequests()) < 2 {
		t.Errorf("garbage asked %d times, sealed %d times", len(nonOpenBaoNode.receivedRequests()), len(sealed.receivedRequests()))
	}
}

// Jitter must never shorten the time between two requests to a node below the retry interval.
func TestFailoverRespectsRetryInterval(t *testing.T) {
	n := newFakeNode(t, errorHandler(500))
	client := newClientForNodes(t, n)
	client.timing = timing{retryWindow: time.Second, requestTimeout: time.Second, hedgeDelay: time.Second, connectedHedgeDelay: time.Second, retryInterval: 150 * time.Millisecond}
	_, _, err := client.Challenge(t.Context(), challengeRequest())
	if e := asError(t, err); e.Kind != KindServerError {
		t.Errorf("error %v", err)
	}
	if count := len(n.receivedRequests()); count < 2 || count > 7 {
		t.Errorf("asked %d times in 1 s, spacing 150 ms", count)
	}
}

func TestFailoverHonorsRetryAfter(t *testing.T) {
	var first, second atomic.Int64
	n := newFakeNode(t, func(w http.ResponseWriter, r *http.Request) {
		if first.CompareAndSwap(0, time.Now().UnixNano()) {
			w.Header().Set("Retry-After", "1")
			errorHandler(429, "quota")(w, r)
			return
		}
		second.Store(time.Now().UnixNano())
		healthyHandler(w, r)
	})
	client := newClientForNodes(t, n)
	client.timing.retryInterval = 50 * time.Millisecond
	if _, _, err := client.Challenge(t.Context(), challengeRequest()); err != nil {
		t.Fatal(err)
	}
	if waited := time.Duration(second.Load() - first.Load()); waited < time.Second {
		t.Errorf("asked again after %s", waited)
	}
}

// If Retry-After extends beyond the retry window, the call must fail immediately instead of
// waiting.
func TestFailoverGivesUpOnLongRetryAfter(t *testing.T) {
	n := newFakeNode(t, func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Retry-After", "3600")
		errorHandler(429, "quota")(w, r)
	})
	client := newClientForNodes(t, n)
	client.timing = timing{retryWindow: time.Minute, requestTimeout: 10 * time.Second, hedgeDelay: 10 * time.Second, connectedHedgeDelay: 10 * time.Second, retryInterval: 50 * time.Millisecond}
	started := time.Now()
	_, _, err := client.Challenge(t.Context(), challengeRequest())
	if e := asError(t, err); e.Kind != KindBusy || len(n.receivedRequests()) != 1 || time.Since(started) > 10*time.Second {
		t.Errorf("error %v after %s", err, time.Since(started))
	}
}
