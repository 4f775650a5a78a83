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

	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/testnet"
)

// An outage is a fault that lasts until omen-agent run has failed by it.
type outage struct {
	name             string
	inject           func(*testHost)      // before the renewal
	triggered        func(*testHost) bool // it has been in the way; nil: it always is
	wantSteps        []string             // at one of which the renewal fails; none: it does not
	statusUnwritable bool                 // status cannot be written
	wantLog          string               // the error, or its remedy
	repair           func(*testHost)      // afterwards
}

// How long omen-agent run may take to fail, and to come back: it waits two minutes at
// most after the first failure.
const (
	failureTimeout  = 150 * time.Second
	recoveryTimeout = 200 * time.Second
)

// TestDaemonRecoversFromOutages: the network, the TPM and the disk go away in the midst of each step and
// stay away until the renewal has failed, each on a host of its own. Meanwhile all is as
// it was; afterwards omen-agent run goes on by itself.
func TestDaemonRecoversFromOutages(t *testing.T) {
	outages := slices.Concat(diskOutages(t), tpmOutages(t), networkOutages(t)) // what fails at once comes first
	var names []string
	for i := range outages {
		names = append(names, fmt.Sprintf("host-%d", i+1))
	}
	ctx, env, hosts := newTestEnv(t, 12*time.Minute, names...)
	env.alwaysActivate(ctx, t)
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
			h.waitForLog(ctx, t, recoveryTimeout, "msg=renewed")
			h.checkRenewed(ctx, t)
			h.stopDaemon(ctx, t)
			if logins, signRequests := h.networkProxy.countRequests("login"), h.networkProxy.countRequests("sign/"); logins > 6 || signRequests > 6 {
				t.Errorf("%d logins, %d certificates", logins, signRequests)
			}
		})
	}
	if stored := env.countStoredTokens(ctx, t); stored > 0 {
		t.Errorf("OpenBao keeps %d tokens of the hosts", stored)
	}
}

// checkAndRepair wants the failure, and mends what is in the way.
func (o outage) checkAndRepair(ctx context.Context, t *testing.T, h *testHost) {
	defer o.repair(h)
	if len(o.wantSteps) == 0 {
		h.waitForLog(ctx, t, failureTimeout, "msg=renewed")
	} else {
		h.waitForLog(ctx, t, failureTimeout, `msg="renewal failed"`)
		text := string(must.Get(h.ReadFile(testnet.RunLog))(t))
		failureLog := text[strings.Index(text, `msg="renewal failed"`):]
		t.Log(strings.SplitN(failureLog, "\n", 2)[0])
		if !strings.Contains(failureLog, o.wantLog) {
			t.Errorf("it does not say %q:\n%s", o.wantLog, text)
		}
		if o.statusUnwritable {
			h.checkUnchanged(ctx, t)
		} else {
			h.checkFailedAt(ctx, t, o.wantSteps...)
		}
	}
	if o.triggered != nil && !o.triggered(h) {
		t.Error("nothing was in the way")
	}
}

// networkOutages cut the line at each place of each request. Behind the last answer the
// renewal needs it no more.
func networkOutages(t *testing.T) []outage {
	outages := []outage{networkOutage(t, networkFault{phase: duringHandshake}, "challenge"), networkOutage(t, networkFault{phase: duringHandshake, dropPackets: true}, "challenge")}
	for i, r := range renewalRequests {
		for _, phase := range []faultPhase{duringRequest, beforeResponse, duringResponse, afterResponse} {
			var steps []string // where it is noticed
			switch {
			case phase != afterResponse:
				steps = []string{r.step}
			case i+1 < len(renewalRequests):
				steps = []string{renewalRequests[i+1].step}
			}
			if slices.Contains(steps, "login") { // it starts over, and does not get as far again
				steps = append(steps, "challenge")
			}
			outages = append(outages, networkOutage(t, networkFault{request: r.kind, occurrence: r.occurrence, phase: phase}, steps...))
			if phase == duringRequest || phase == beforeResponse || len(steps) == 0 {
				outages = append(outages, networkOutage(t, networkFault{request: r.kind, occurrence: r.occurrence, phase: phase, dropPackets: true}, steps...))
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

// tpmOutages switch the TPM off with the first of each command that a renewal sends. The first
// of all asks whether it is still the same TPM; the renewal then finds none.
func tpmOutages(t *testing.T) (outages []outage) {
	for _, command := range []string{"ReadPublic", "StartAuthSession", "PolicySecret", "ActivateCredential", "Quote", "PCR_Read", "CreatePrimary", "Create", "FlushContext"} {
		wantLog := "the TPM does not respond"
		if command == "ReadPublic" {
			wantLog = "no TPM found"
		}
		for _, afterExecution := range []bool{false, true} {
			fault := tpmFault{command: command, occurrence: 1, afterExecution: afterExecution, persistent: true}
			outages = append(outages, outage{
				name: fmt.Sprintf("TPM off with %s, answered: %v", command, afterExecution), wantSteps: []string{"tpm"}, wantLog: wantLog,
				inject:    func(h *testHost) { h.tpmProxy.arm(fault) },
				triggered: func(h *testHost) bool { return h.tpmProxy.disarm() },
				repair:    func(h *testHost) { h.tpmProxy.restorePower(t) },
			})
		}
	}
	return outages
}
