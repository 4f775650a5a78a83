// SPDX-License-Identifier: Apache-2.0

//go:build long

package faults_test

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"funlab.casa/omen/internal/testutil/matrix"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/testnet"
)

// An outage is a fault that lasts until it has made one of the daemon's renewals fail.
type outage struct {
	name             string
	inject           func(*testHost)      // called before the renewal
	triggered        func(*testHost) bool // reports whether the fault occurred; nil if it always occurs
	wantSteps        []string             // steps that may fail; empty if the renewal succeeds
	statusUnwritable bool                 // omen-agent cannot record the failure
	wantLog          string               // substring of the logged error or hint
	repair           func(*testHost)      // called after the renewal
}

// failureTimeout limits how long a renewal by "omen-agent run" may take to fail.
const failureTimeout = 150 * time.Second

// recoveryTimeout limits how long the daemon may take to renew after an outage. Its backoff is at most
// two minutes at first, and doubles with each failure. The test ends the outages in order, so a host
// on a slow machine fails several times.
func (h *testHost) recoveryTimeout(t *testing.T) time.Duration {
	const renewalTime = 80 * time.Second
	log := string(must.Get(h.ReadFile(testnet.DaemonLog))(t))
	attempts := max(1, strings.Count(log, "renewing now"))
	maxBackoff := time.Minute << attempts
	return maxBackoff + renewalTime
}

// TestDaemonRecoversFromOutages takes away the network, the TPM or the disk at each step of a
// renewal, until that renewal has failed. Each outage has its own host. The host must be unchanged
// during the outage, and "omen-agent run" must renew by itself afterwards.
func TestDaemonRecoversFromOutages(t *testing.T) {
	outages := slices.Concat(diskOutages(t), tpmOutages(t), networkOutages(t)) // fastest failures first
	outages = matrix.Sample(outages, 5)
	var names []string
	for i := range outages {
		names = append(names, fmt.Sprintf("host-%d", i+1))
	}
	ctx, env, hosts := newTestEnv(t, 40*time.Minute, names...)
	env.requireActivation(ctx, t)
	for i, o := range outages {
		o.inject(hosts[i])
		hosts[i].startRenewal(ctx, t)
	}
	for i, o := range outages {
		t.Run(o.name, func(t *testing.T) { o.checkAndRepair(ctx, t, hosts[i]) })
	}
	for i, o := range outages {
		t.Run("after "+o.name, func(t *testing.T) {
			h := hosts[i]
			h.waitForLog(ctx, t, h.recoveryTimeout(t), "msg=renewed")
			h.checkRenewed(ctx, t)
			h.stopDaemon(ctx, t)
			logins := h.networkProxy.countRequests("login")
			signRequests := h.networkProxy.countRequests("sign/")
			if logins > 6 || signRequests > 6 {
				t.Errorf("too many requests: %d logins and %d sign requests", logins, signRequests)
			}
		})
	}
	if stored := env.countStoredTokens(ctx, t); stored > 0 {
		t.Errorf("OpenBao has stored %d host tokens, want 0", stored)
	}
}

// checkAndRepair checks that the renewal has the expected result, and then ends the outage.
func (o outage) checkAndRepair(ctx context.Context, t *testing.T, h *testHost) {
	defer o.repair(h)
	if len(o.wantSteps) == 0 {
		h.waitForLog(ctx, t, failureTimeout, "msg=renewed")
	} else {
		h.waitForLog(ctx, t, failureTimeout, `msg="renewal failed"`)
		text := string(must.Get(h.ReadFile(testnet.DaemonLog))(t))
		failureLog := text[strings.Index(text, `msg="renewal failed"`):]
		firstFailure, _, _ := strings.Cut(failureLog, "\n")
		t.Log(firstFailure)
		steps := o.wantSteps
		// On a slow machine, the daemon has already retried. Without a network, that fails at the challenge.
		if o.wantLog == "unreachable" && slices.Contains(steps, "sign") && strings.Contains(firstFailure, `error="sign `) {
			steps = append(steps, "challenge")
		}
		if !strings.Contains(failureLog, o.wantLog) {
			t.Errorf("the log does not contain %q:\n%s", o.wantLog, text)
		}
		if o.statusUnwritable {
			h.checkUnchanged(ctx, t)
		} else {
			h.checkFailedAt(ctx, t, steps...)
		}
	}
	if o.triggered != nil && !o.triggered(h) {
		t.Error("the fault did not trigger")
	}
}

// networkOutages returns an outage for each phase of each request. An outage that starts after the
// last response must not make the renewal fail.
func networkOutages(t *testing.T) []outage {
	outages := []outage{networkOutage(t, networkFault{phase: duringHandshake}, "challenge"), networkOutage(t, networkFault{phase: duringHandshake, dropPackets: true}, "challenge")}
	for i, r := range renewalRequests {
		for _, phase := range []faultPhase{duringRequest, beforeResponse, duringResponse, afterResponse} {
			var steps []string // steps at which omen-agent may notice the outage
			switch {
			case phase != afterResponse:
				steps = []string{r.step}
			case i+1 < len(renewalRequests):
				steps = []string{renewalRequests[i+1].step}
			}
			// After a failed login, omen-agent starts over and then fails at the challenge.
			if slices.Contains(steps, "login") {
				steps = append(steps, "challenge")
			}
			outages = append(outages, networkOutage(t, networkFault{requestKind: r.kind, occurrence: r.occurrence, phase: phase}, steps...))
			if phase == duringRequest || phase == beforeResponse || len(steps) == 0 {
				outages = append(outages, networkOutage(t, networkFault{requestKind: r.kind, occurrence: r.occurrence, phase: phase, dropPackets: true}, steps...))
			}
		}
	}
	return outages
}

func networkOutage(t *testing.T, fault networkFault, steps ...string) outage {
	fault.persistent = true
	return outage{
		name: fault.String(), wantSteps: steps, wantLog: "unreachable",
		inject:    func(h *testHost) { h.networkProxy.arm(fault) },
		triggered: func(h *testHost) bool { return h.networkProxy.hasTriggered() },
		repair:    func(h *testHost) { h.networkProxy.restore(t) },
	}
}

// tpmOutages returns an outage for each command that a renewal sends to the TPM. The outage turns
// off the TPM at the first occurrence of that command.
//
// ReadPublic is a special case, because omen-agent sends it before the renewal to check whether the
// TPM was replaced. The renewal itself then finds no TPM at all.
func tpmOutages(t *testing.T) (outages []outage) {
	for _, command := range []string{"ReadPublic", "StartAuthSession", "PolicySecret", "ActivateCredential", "Quote", "PCR_Read", "CreatePrimary", "Create", "FlushContext"} {
		wantLog := "the TPM does not respond"
		if command == "ReadPublic" {
			wantLog = "no TPM found"
		}
		for _, afterExecution := range []bool{false, true} {
			fault := tpmFault{command: command, occurrence: 1, afterExecution: afterExecution, persistent: true}
			outages = append(outages, outage{
				name: fmt.Sprintf("TPM off at %s, after execution: %v", command, afterExecution), wantSteps: []string{"tpm"}, wantLog: wantLog,
				inject:    func(h *testHost) { h.tpmProxy.arm(fault) },
				triggered: func(h *testHost) bool { return h.tpmProxy.disarm() },
				repair:    func(h *testHost) { h.tpmProxy.restorePower(t) },
			})
		}
	}
	return outages
}
