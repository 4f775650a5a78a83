// SPDX-License-Identifier: Apache-2.0

package bao

import (
	"context"
	"fmt"
	"net"
	"net/http"
	"net/netip"
	"regexp"
	"strings"
	"testing"
	"time"

	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/stall"
	"funlab.casa/omen/internal/util/dial"
)

// A server may still issue the certificate after the sign request has timed out, either in the
// client or in a load balancer. The client must therefore not request a second certificate.
func TestSignIsNotRetriedAfterTimeout(t *testing.T) {
	for name, tc := range map[string]struct {
		handler http.HandlerFunc
		wantErr string // a regular expression
	}{
		"no answer":     {stall.Handler, `overloaded: connected, but no response to sign in \d`},
		"load balancer": {errorHandler(http.StatusGatewayTimeout), `overloaded \(HTTP 504\)`},
	} {
		t.Run(name, func(t *testing.T) {
			slow, other := newFakeNode(t, tc.handler), newFakeNode(t, healthyHandler)
			client := newClientForNodes(t, slow, other)
			client.transport.ResponseHeaderTimeout = 2 * time.Second // starts after the TLS handshake, however slow that is
			client.timing.retryInterval = time.Millisecond
			_, err := client.Sign(t.Context(), &Session{Node: client.Nodes()[0]}, "pki", "a.server", nil, time.Hour)
			e := asError(t, err)
			if !regexp.MustCompile(tc.wantErr).MatchString(err.Error()) || !e.Retryable() || e.Hint() == "" {
				t.Errorf("error %v, hint %q", err, e.Hint())
			}
			if count := len(slow.receivedRequests()) + len(other.receivedRequests()); count != 1 {
				t.Errorf("%d certificates were asked for", count)
			}
		})
	}
}

// The response timeout applies independently of the overall request timeout.
func TestResponseTimeoutIsReportedAsOverloaded(t *testing.T) {
	slow := newFakeNode(t, stall.Handler)
	client := newClientForNodes(t, slow)
	client.transport.ResponseHeaderTimeout = 100 * time.Millisecond
	start := time.Now()
	_, err := client.Login(t.Context(), client.Nodes()[0], loginRequest(client.Nodes()[0]))
	e := asError(t, err)
	if e.Kind != KindOverloaded || !e.NeedsNewChallenge() {
		t.Errorf("error %v", err)
	}
	checkReportedWait(t, e.Message, "no response to login in ", client.transport.ResponseHeaderTimeout, time.Since(start))
}

// A stalled TLS handshake must produce a different error than a server that is down.
func TestHandshakeTimeoutIsReported(t *testing.T) {
	hung, err := net.Listen("tcp", "127.0.0.1:0") // accepts into its backlog, but never responds
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = hung.Close() }()
	client := newTestClient(t, Config{Addresses: []string{"https://" + hung.Addr().String()}, CAFile: writeCAFile(t, newFakeNode(t, healthyHandler)), AuthPath: "auth/tpm"})
	client.transport.TLSHandshakeTimeout = 100 * time.Millisecond
	start := time.Now()
	_, _, err = client.Challenge(t.Context(), challengeRequest())
	e := asError(t, err)
	if e.Kind != KindUnreachable {
		t.Errorf("error %v", err)
	}
	checkReportedWait(t, e.Message, "connected, but no TLS handshake in ", client.transport.TLSHandshakeTimeout, time.Since(start))
}

// checkReportedWait checks that message contains prefix, followed by a duration between timeout and
// elapsed. The duration can exceed the timeout, because timers fire late on a busy machine.
func checkReportedWait(t *testing.T, message, prefix string, timeout, elapsed time.Duration) {
	t.Helper()
	_, rest, _ := strings.Cut(message, prefix)
	var reported, limit float64
	if _, err := fmt.Sscanf(rest, "%g s", &reported); err != nil {
		t.Fatalf("no duration follows %q in %q: %v", prefix, message, err)
	}
	// Round the limit in the same way as the reported duration.
	must.Get(fmt.Sscanf(dial.FormatSeconds(elapsed), "%g s", &limit))(t)
	if reported < timeout.Seconds() || reported > limit {
		t.Errorf("got %q, want a duration between %s and %s", message, timeout, elapsed)
	}
}

// unresponsiveResolver simulates name servers that never respond.
type unresponsiveResolver struct{}

func (unresponsiveResolver) LookupNetIP(ctx context.Context, _, _ string) ([]netip.Addr, error) {
	<-ctx.Done()
	return nil, ctx.Err()
}

// The error and the hint must point to the name servers rather than to OpenBao.
func TestDNSTimeoutIsReported(t *testing.T) {
	client := newTestClient(t, Config{Addresses: []string{"https://bao.example.test"}, CAFile: writeCAFile(t, newFakeNode(t, healthyHandler)), AuthPath: "auth/tpm"})
	dialer := dial.New()
	dialer.Resolver = unresponsiveResolver{}
	dialer.LookupTimeout = 100 * time.Millisecond
	dialer.SystemLookup = func(context.Context, string) ([]netip.Addr, error) { return nil, context.DeadlineExceeded }
	client.transport.DialContext = dialer.DialContext
	start := time.Now()
	_, _, err := client.Challenge(t.Context(), challengeRequest())
	e := asError(t, err)
	if e.Kind != KindUnreachable || !strings.Contains(e.Hint(), "/etc/resolv.conf") {
		t.Errorf("error %v, hint %q", err, e.Hint())
	}
	checkReportedWait(t, e.Message, "bao.example.test was not found in ", dialer.LookupTimeout, time.Since(start))
}

// If the environment configures a proxy for the address, the hint must explain that omen-agent
// ignores it.
func TestUnreachableHintMentionsIgnoredProxy(t *testing.T) {
	e := &Error{Kind: KindUnreachable, Address: "https://bao.example.test:8200"}
	if strings.Contains(e.Hint(), "proxy") {
		t.Errorf("without a proxy: %q", e.Hint())
	}
	t.Setenv("HTTPS_PROXY", "http://user:secret@proxy.example.test:3128")
	if hint := e.Hint(); !strings.Contains(hint, "HTTPS_PROXY") || strings.Contains(hint, "secret") {
		t.Errorf("hint %q", hint)
	}
	t.Setenv("NO_PROXY", ".example.test")
	if strings.Contains(e.Hint(), "proxy") {
		t.Errorf("an address without proxy: %q", e.Hint())
	}
}
