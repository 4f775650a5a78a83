// SPDX-License-Identifier: Apache-2.0

package faults_test

import (
	"context"
	"fmt"
	"slices"
	"testing"
	"time"
)

// renewalRequests lists the requests of one renewal in order, each with the step that omen-agent
// reports if the request fails.
var renewalRequests = []struct {
	kind       string
	occurrence int
	step       string
}{{"challenge", 1, "challenge"}, {"login", 1, "login"}, {"sign/", 1, "sign"}, {"sign/", 2, "sign"}}

// TestRenewalSurvivesTransientFaults injects connection resets and TPM reboots, without any lasting
// outage. It spreads the cases across four hosts.
func TestRenewalSurvivesTransientFaults(t *testing.T) {
	ctx, env, hosts := newTestEnv(t, 10*time.Minute, "one", "two", "three", "four")
	t.Run("network", func(t *testing.T) { env.testConnectionResets(ctx, t, hosts) })
	t.Run("TPM", func(t *testing.T) { testTPMResets(ctx, t, hosts, false, keepTPMState) })
}

// testConnectionResets resets the connection once in each phase of each request, and checks that
// the renewal still succeeds on its first attempt. omen-agent may repeat a request whose response
// was lost, but only once.
func (env *testEnv) testConnectionResets(ctx context.Context, t *testing.T, hosts []*testHost) {
	faults := []networkFault{{phase: duringHandshake}}
	for _, r := range renewalRequests {
		for _, phase := range []faultPhase{duringRequest, beforeResponse, duringResponse, afterResponse} {
			faults = append(faults, networkFault{requestKind: r.kind, occurrence: r.occurrence, phase: phase})
		}
	}
	for batch := range slices.Chunk(faults, len(hosts)) {
		for i, fault := range batch {
			hosts[i].networkProxy.arm(fault)
			hosts[i].startRenewal(ctx, t)
		}
		for i, fault := range batch {
			t.Run(fault.String(), func(t *testing.T) {
				h := hosts[i]
				h.waitForLog(ctx, t, 30*time.Second, "msg=renewed")
				if !h.networkProxy.hasTriggered() {
					t.Fatal("the fault did not trigger")
				}
				h.checkRenewed(ctx, t)
				h.stopDaemon(ctx, t)
				logins := h.networkProxy.countRequests("login")
				signRequests := h.networkProxy.countRequests("sign/")
				if logins > 2 || signRequests > 3 {
					t.Errorf("too many requests: %d logins and %d sign requests", logins, signRequests)
				}
			})
		}
	}
	if storedTokens := env.countStoredTokens(ctx, t); storedTokens > 0 {
		t.Errorf("OpenBao has stored %d host tokens, want 0", storedTokens)
	}
}

// String describes the fault, for use as a subtest name.
func (f networkFault) String() string {
	kind := "reset"
	if f.dropPackets {
		kind = "packet loss"
	}
	if f.requestKind == "" {
		return kind + " " + string(f.phase)
	}
	return fmt.Sprintf("%s %s, %s %d", kind, f.phase, f.requestKind, f.occurrence)
}
