// SPDX-License-Identifier: Apache-2.0

package faults_test

import (
	"context"
	"fmt"
	"slices"
	"testing"
	"time"
)

// renewalRequests are those that a renewal makes, in their order, and the step that each is of.
var renewalRequests = []struct {
	kind       string
	occurrence int
	step       string
}{{"challenge", 1, "challenge"}, {"login", 1, "login"}, {"sign/", 1, "sign"}, {"sign/", 2, "sign"}}

// TestRenewalSurvivesTransientFaults: faults that are over at once, on hosts that take turns.
func TestRenewalSurvivesTransientFaults(t *testing.T) {
	ctx, env, hosts := newTestEnv(t, 3*time.Minute, "one", "two", "three", "four")
	t.Run("line", func(t *testing.T) { env.testConnectionResets(ctx, t, hosts) })
	t.Run("TPM", func(t *testing.T) { testTPMResets(ctx, t, hosts, false, keepTPMState) })
}

// testConnectionResets: a line that is cut at any place, and is there again, costs no attempt. What
// was asked and not heard is asked once more, and nothing more often.
func (env *testEnv) testConnectionResets(ctx context.Context, t *testing.T, hosts []*testHost) {
	faults := []networkFault{{phase: duringHandshake}}
	for _, r := range renewalRequests {
		for _, phase := range []faultPhase{duringRequest, beforeResponse, duringResponse, afterResponse} {
			faults = append(faults, networkFault{request: r.kind, occurrence: r.occurrence, phase: phase})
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
					t.Fatal("the line was not cut")
				}
				h.checkRenewed(ctx, t)
				h.stopDaemon(ctx, t)
				if logins, signRequests := h.networkProxy.countRequests("login"), h.networkProxy.countRequests("sign/"); logins > 2 || signRequests > 3 {
					t.Errorf("%d logins, %d certificates", logins, signRequests)
				}
			})
		}
	}
	if stored := env.countStoredTokens(ctx, t); stored > 0 {
		t.Errorf("OpenBao keeps %d tokens of the hosts", stored)
	}
}

// String names the cut.
func (f networkFault) String() string {
	kind := "reset"
	if f.dropPackets {
		kind = "silence"
	}
	if f.request == "" {
		return kind + " " + string(f.phase)
	}
	return fmt.Sprintf("%s %s, %s %d", kind, f.phase, f.request, f.occurrence)
}
