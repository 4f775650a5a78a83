// SPDX-License-Identifier: Apache-2.0

//go:build long

package cluster_test

import (
	"slices"
	"syscall"
	"testing"
	"time"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/internal/testutil/baotest"
	"funlab.casa/omen/internal/testutil/must"
)

// TestLoginLatencyAfterLeaderKill kills the leader three times, with OpenBao's default Raft
// timeouts. The median time from the election of a new leader to a successful login must be at most
// one second.
func TestLoginLatencyAfterLeaderKill(t *testing.T) {
	cl := newTestCluster(t, baotest.Config{})
	h := cl.enrol("spire")
	cl.mustLogin(h, roleKnown)
	var latencies []time.Duration
	for range 3 {
		leader := cl.leader()
		start := time.Now()
		must.OK(t, leader.Kill())
		next, err := cl.WaitForLeader(t.Context(), start)
		must.OK(t, err)
		electedAt := time.Now()
		attempts, err := h.authenticate(t.Context(), cl.client(), roleKnown)
		must.OK(t, err)
		latencies = append(latencies, time.Since(electedAt))
		t.Logf("%s became leader %s after the kill; a login succeeded %s later, on attempt %d",
			next.Name, electedAt.Sub(start).Round(time.Millisecond), latencies[len(latencies)-1].Round(time.Millisecond), attempts)
		must.OK(t, leader.Start(t.Context()))
	}
	slices.Sort(latencies)
	if latencies[1] > time.Second {
		t.Errorf("login latencies after the elections = %v, want a median of at most 1s", latencies)
	}
}

// TestStaleLeaderRejectsQuarantinedHost pauses the leader with SIGSTOP until another node is
// elected, and quarantines a host on the new leader. It then resumes the old leader, which still
// considers itself the leader. The old leader may accept the host until it notices the change, but
// never afterwards.
func TestStaleLeaderRejectsQuarantinedHost(t *testing.T) {
	cl := newTestCluster(t, baotest.Config{})
	h := cl.enrol("spire")
	cl.mustLogin(h, roleKnown)
	oldLeader := cl.leader()
	start := time.Now()
	c := cl.challenge(h, roleKnown, oldLeader)
	server, err := oldLeader.ServerProcess()
	must.OK(t, err)
	must.OK(t, syscall.Kill(server.PID, syscall.SIGSTOP))
	newLeader, err := cl.WaitForLeader(t.Context(), start)
	must.OK(t, err)
	t.Logf("%s became leader %s after SIGSTOP", newLeader.Name, since(start))
	cl.quarantine(newLeader, h.name)
	must.OK(t, syscall.Kill(server.PID, syscall.SIGCONT))

	resumedAt := time.Now()
	err = cl.login(h, roleKnown, c, oldLeader)
	t.Logf("%s responded %s after SIGCONT: %v", oldLeader.Name, since(resumedAt), err)
	cl.checkEventuallyRejected(h, resumedAt)
	cl.checkRejected(cl.login(h, roleKnown, c, newLeader), attest.RuleChallenge, "challenge from the previous leader, on %s", newLeader.Name)
}

// checkEventuallyRejected waits until every node rejects the quarantined host, and then checks that
// they all still do.
func (cl *testCluster) checkEventuallyRejected(h *testHost, start time.Time) {
	cl.t.Helper()
	for _, n := range cl.Nodes {
		client := cl.client(n)
		for {
			_, err := h.authenticate(cl.t.Context(), client, roleKnown)
			if err != nil {
				cl.checkRejected(err, ruleQuarantined, "login on %s", n.Name)
				break
			}
			if time.Since(start) > 30*time.Second {
				cl.t.Fatalf("%s still accepts the host", n.Name)
			}
		}
		cl.t.Logf("%s rejects the host after %s", n.Name, since(start))
	}
	for _, n := range cl.Nodes {
		_, err := h.authenticate(cl.t.Context(), cl.client(n), roleKnown)
		cl.checkRejected(err, ruleQuarantined, "second login on %s", n.Name)
	}
}
