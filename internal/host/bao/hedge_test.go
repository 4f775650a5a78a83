// SPDX-License-Identifier: Apache-2.0

package bao

import (
	"context"
	"net"
	"net/http"
	"runtime"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"
)

// A candidate counts as connected once the server's kernel accepts the connection, and also when an
// idle connection is reused.
func TestCandidateDetectsConnection(t *testing.T) {
	hung, err := net.Listen("tcp", "127.0.0.1:0") // accepts into its backlog, but never responds
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = hung.Close() }()
	good, dead := newFakeNode(t, healthyHandler), newFakeNode(t, healthyHandler)
	dead.Close()
	client := newTestClient(t, Config{
		Addresses: []string{"https://" + hung.Addr().String(), good.URL, dead.URL}, CAFile: writeCAFile(t, good), AuthPath: "auth/tpm",
	})
	if connectsTo(t, client, client.Nodes()[2]) {
		t.Error("a dead node is marked as connected")
	}
	for _, node := range []Node{client.Nodes()[0], client.Nodes()[1], client.Nodes()[1]} {
		if !connectsTo(t, client, node) {
			t.Errorf("%s is not marked as connected", node.Address)
		}
	}
}

// connectsTo sends a health request to node, and reports whether the candidate is marked as
// connected before the request finishes.
func connectsTo(t *testing.T, client *Client, node Node) bool {
	t.Helper()
	c := &candidate{node: node}
	ctx, cancel := context.WithTimeout(t.Context(), 20*time.Second)
	done := make(chan struct{})
	go func() {
		defer close(done)
		_ = client.nodeHealth(c.withTrace(ctx), node)
	}()
	for !c.connected.Load() {
		select {
		case <-done:
			cancel()
			return c.connected.Load()
		default:
			runtime.Gosched()
		}
	}
	cancel()
	<-done
	return true
}

// The hedge delay is short if the first node has not accepted the connection, and long if it has. A
// request that started in time may finish after the retry window.
func TestHedgeDelayDependsOnConnectionState(t *testing.T) {
	for name, tc := range map[string]struct {
		connected        bool
		responseDelay    time.Duration
		earliest, latest time.Duration // bounds for the start of the second request; 0 if none is expected
	}{
		"dead":          {false, time.Hour, 2 * time.Second, 2 * time.Second},
		"busy":          {true, 19 * time.Second, 0, 0},
		"busy for long": {true, 50 * time.Second, 20 * time.Second, 30 * time.Second},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				client := &Client{cooldowns: new(cooldownTable), timing: defaultTiming}
				start := time.Now()
				var secondStart time.Duration
				f := client.newFailover(opChallenge, []Node{{Address: "first"}, {Address: "second"}})
				responder, err := runFailover(t.Context(), f, func(ctx context.Context, n Node) (string, *Error) {
					responseDelay := 45 * time.Second
					if n.Address == "first" {
						f.latest.connected.Store(tc.connected)
						responseDelay = tc.responseDelay
					} else {
						secondStart = time.Since(start)
					}
					select {
					case <-time.After(responseDelay):
						return n.Address, nil
					case <-ctx.Done():
						return "", &Error{Kind: KindUnreachable}
					}
				})
				if err != nil || (responder == "first") != (tc.responseDelay < time.Hour) {
					t.Errorf("answered by %s: %v", responder, err)
				}
				if secondStart < tc.earliest || secondStart > tc.latest {
					t.Errorf("second request started after %s, want %s to %s", secondStart, tc.earliest, tc.latest)
				}
			})
		})
	}
}

// A node that has used up its request timeout must not be retried before the other nodes have been
// tried.
func TestFailoverTriesOtherNodesBeforeRetrying(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		client := &Client{cooldowns: new(cooldownTable), timing: defaultTiming}
		client.timing.requestTimeout = 3 * time.Second // between retryInterval and connectedHedgeDelay
		f := client.newFailover(opChallenge, []Node{{Address: "stuck"}, {Address: "good"}})
		var stuckRequests atomic.Int64
		responder, err := runFailover(t.Context(), f, func(ctx context.Context, n Node) (string, *Error) {
			if n.Address == "good" {
				return n.Address, nil
			}
			stuckRequests.Add(1)
			f.latest.connected.Store(true)
			<-ctx.Done()
			return "", &Error{Kind: KindUnreachable}
		})
		if err != nil || responder != "good" || stuckRequests.Load() != 1 {
			t.Errorf("answered by %q, stuck asked %d times: %v", responder, stuckRequests.Load(), err)
		}
	})
}

func TestRequestMayFinishAfterRetryWindow(t *testing.T) {
	slow := newFakeNode(t, func(w http.ResponseWriter, r *http.Request) {
		select {
		case <-time.After(300 * time.Millisecond):
			healthyHandler(w, r)
		case <-r.Context().Done():
		}
	})
	client := newClientForNodes(t, slow)
	client.timing.retryWindow = 100 * time.Millisecond
	if _, _, err := client.Challenge(t.Context(), challengeRequest()); err != nil {
		t.Errorf("response after the retry window: %v", err)
	}
}
