// SPDX-License-Identifier: Apache-2.0

package cluster_test

import (
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/openbao/openbao/sdk/v2/logical"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/internal/testutil/baotest"
	"funlab.casa/omen/internal/testutil/must"
)

// TestThreeNodeCluster runs all subtests that need only a healthy cluster. They share one cluster
// and run in order, so each must leave three running nodes and a leader.
func TestThreeNodeCluster(t *testing.T) {
	cl := newTestCluster(t, baotest.Config{RaftMultiplier: 2})
	spire := cl.enrol("spire")
	t.Run("any node for challenge and login", func(t *testing.T) { cl.withT(t).testAllNodePairs(spire) })
	t.Run("handled once, by the leader", func(t *testing.T) { cl.withT(t).testStandbyForwardsToLeader(spire) })
	t.Run("one challenge on three nodes at once", func(t *testing.T) { cl.withT(t).testChallengeIsSingleUse(spire) })
	t.Run("quarantine applies on all nodes", func(t *testing.T) { cl.withT(t).testQuarantineOnAllNodes() })
	t.Run("plugin killed", func(t *testing.T) { cl.withT(t).testPluginKilled(spire) })
	t.Run("leader stopped", func(t *testing.T) { cl.withT(t).testLeaderFailover(spire, (*baotest.Node).Stop) })
	t.Run("leader killed", func(t *testing.T) { cl.withT(t).testLeaderFailover(spire, (*baotest.Node).Kill) })
	t.Run("step down and back", func(t *testing.T) { cl.withT(t).testLeaderStepDown(spire) })
	t.Run("upgraded", func(t *testing.T) { cl.withT(t).testPluginUpgrades(spire) })
}

// testAllNodePairs requests a challenge from each node and answers it on each node, for both kinds
// of challenge.
func (cl *testCluster) testAllNodePairs(h *testHost) {
	cl.mustLogin(h, roleKnown) // the first login pins the AK
	for _, challengeNode := range cl.Nodes {
		for _, loginNode := range cl.Nodes {
			for role, kind := range map[string]attest.Kind{roleKnown: attest.KindKnown, roleActivate: attest.KindActivate} {
				c := cl.challenge(h, role, challengeNode)
				if c.Kind != kind {
					cl.t.Fatalf("challenge of kind %s, want %s", c.Kind, kind)
				}
				if err := cl.login(h, role, c, loginNode); err != nil {
					cl.t.Errorf("challenge on %s, login on %s, %s: %v", challengeNode.Name, loginNode.Name, kind, err)
				}
			}
		}
	}
}

// testStandbyForwardsToLeader logs in through a standby, and checks in the audit logs that only the
// leader handled the requests. The standby must have logged a read-only error for each request,
// which shows that it did not call its own plugin.
func (cl *testCluster) testStandbyForwardsToLeader(h *testHost) {
	standbys, err := cl.Standbys(cl.t.Context())
	must.OK(cl.t, err)
	before := map[*baotest.Node]int{}
	for _, n := range cl.Nodes {
		before[n] = len(cl.auditEntries(n))
	}
	cl.mustLogin(h, roleKnown, standbys[0])
	leader := cl.leader()
	for _, n := range cl.Nodes {
		got := cl.auditEntries(n)[before[n]:]
		want := [][3]string{}
		for _, path := range []string{authMount + "/challenge", authMount + "/login"} {
			switch n {
			case leader:
				want = append(want, [3]string{path, "request"}, [3]string{path, "response"})
			case standbys[0]:
				want = append(want, [3]string{path, "request"}, [3]string{path, "response", logical.ErrReadOnly.Error()})
			}
		}
		if !slices.Equal(got, want) {
			cl.t.Errorf("%s handled %q, want %q", n.Name, got, want)
		}
	}
}

// auditEntries returns the path, type and error of each entry for the auth method in the audit log
// of n.
func (cl *testCluster) auditEntries(n *baotest.Node) (summaries [][3]string) {
	cl.t.Helper()
	entries, err := n.AuditEntries(authMount + "/")
	must.OK(cl.t, err)
	for _, e := range entries {
		summaries = append(summaries, [3]string{e.Request.Path, e.Type, e.Error})
	}
	return summaries
}

// testChallengeIsSingleUse answers each challenge on all nodes concurrently, and checks that
// exactly one login succeeds.
func (cl *testCluster) testChallengeIsSingleUse(h *testHost) {
	for round := range 9 {
		node := cl.Nodes[round%3]
		errs := cl.loginOnAllNodes(h, cl.challenge(h, roleKnown, node))
		successes := 0
		for i, err := range errs {
			if err == nil {
				successes++
				continue
			}
			cl.checkRejected(err, attest.RuleFreshness, "round %d, login on %s", round, cl.Nodes[i].Name)
		}
		if successes != 1 {
			cl.t.Errorf("round %d: %d logins with one challenge: %v", round, successes, errs)
		}
	}
}

// loginOnAllNodes answers the challenge on all nodes concurrently, and returns each node's result.
// It prepares all requests before it sends the first.
func (cl *testCluster) loginOnAllNodes(h *testHost, c *attest.Challenge) []error {
	cl.t.Helper()
	errs := make([]error, len(cl.Nodes))
	release := make(chan struct{})
	var group sync.WaitGroup
	for i, n := range cl.Nodes {
		client := cl.client(n)
		node := client.Nodes()[0]
		login, err := h.loginRequest(c, roleKnown, node)
		must.OK(cl.t, err)
		client.Health(cl.t.Context()) // opens the connection in advance
		group.Go(func() {
			<-release
			_, errs[i] = client.Login(cl.t.Context(), node, *login)
		})
	}
	close(release)
	group.Wait()
	return errs
}

// testQuarantineOnAllNodes quarantines one host through each node, and checks that every node
// rejects that host immediately.
func (cl *testCluster) testQuarantineOnAllNodes() {
	for i, via := range cl.Nodes {
		h := cl.enrol([]string{"alpha", "beta", "gamma"}[i])
		cl.mustLogin(h, roleKnown)
		challenges := map[*baotest.Node]*attest.Challenge{}
		for _, n := range cl.Nodes {
			challenges[n] = cl.challenge(h, roleKnown, n)
		}
		cl.quarantine(via, h.name)
		for _, n := range cl.Nodes {
			cl.checkRejected(cl.login(h, roleKnown, challenges[n], n), ruleQuarantined, "quarantined through %s, earlier challenge, login on %s", via.Name, n.Name)
			_, err := h.authenticate(cl.t.Context(), cl.client(n), roleKnown)
			cl.checkRejected(err, ruleQuarantined, "quarantined through %s, new login on %s", via.Name, n.Name)
		}
	}
}

// testPluginKilled kills the leader's plugin process between a challenge and its login. The old
// challenge must be rejected, and a new login must succeed.
func (cl *testCluster) testPluginKilled(h *testHost) {
	leader := cl.leader()
	c := cl.challenge(h, roleKnown, leader)
	before, err := leader.PluginProcesses()
	must.OK(cl.t, err)
	must.OK(cl.t, leader.KillPlugins())
	cl.mustLogin(h, roleKnown)
	cl.checkRejected(cl.login(h, roleKnown, c, leader), attest.RuleChallenge, "challenge from the killed plugin process")
	after, err := leader.PluginProcesses()
	must.OK(cl.t, err)
	if len(before) != 1 || len(after) != 1 || before[0].PID == after[0].PID {
		cl.t.Errorf("plugin processes %v, after the kill %v", before, after)
	}
}

// testLeaderFailover stops the leader between a challenge and its login. A host that knows all
// addresses must be able to start over and log in. The first attempt that begins after a new leader
// is elected must succeed.
func (cl *testCluster) testLeaderFailover(h *testHost, stop func(*baotest.Node) error) {
	ctx := cl.t.Context()
	client := cl.client()
	leader := cl.leader()
	c, node, err := h.challenge(ctx, client, roleKnown)
	must.OK(cl.t, err)
	start := time.Now()
	must.OK(cl.t, stop(leader))
	retryErr := make(chan error, 1)
	go func() {
		if h.login(ctx, client, c, roleKnown, node) == nil {
			cl.t.Error("a login succeeded with a challenge from the stopped leader")
		}
		_, err := h.authenticate(ctx, client, roleKnown)
		retryErr <- err
	}()
	next, err := cl.WaitForLeader(ctx, start)
	must.OK(cl.t, err)
	electedAt := time.Now()
	cl.t.Logf("%s became leader %s after %s stopped", next.Name, since(start), leader.Name)
	attempts, err := h.authenticate(ctx, cl.client(), roleKnown)
	if err != nil || attempts != 1 {
		cl.t.Errorf("the login after the election took %d attempts, want 1: %v", attempts, err)
	}
	cl.t.Logf("a login succeeded %s later", since(electedAt))
	if err := <-retryErr; err != nil {
		cl.t.Errorf("the host cannot log in after starting over: %v", err)
	}
	cl.t.Logf("the host with the pending challenge logged in %s after the leader stopped", since(start))
	must.OK(cl.t, leader.Start(ctx))
}

// testLeaderStepDown moves the leadership to another node and back within the lifetime of a
// challenge. Challenges from before the first move must stay invalid.
func (cl *testCluster) testLeaderStepDown(h *testHost) {
	ctx := cl.t.Context()
	first := cl.leader()
	usedChallenge := cl.challenge(h, roleKnown, first)
	unusedChallenge := cl.challenge(h, roleKnown, first)
	must.OK(cl.t, cl.login(h, roleKnown, usedChallenge, first))
	cl.checkRejected(cl.login(h, roleKnown, usedChallenge, first), attest.RuleFreshness, "used challenge before the step-down")
	next, err := first.StepDown(ctx)
	must.OK(cl.t, err)
	cl.checkChallengesInvalid(h, usedChallenge, unusedChallenge)
	cl.mustLogin(h, roleKnown)

	// Stop the third node, so that only the first node can win the next election.
	var third *baotest.Node
	for _, n := range cl.Nodes {
		if n != first && n != next {
			third = n
		}
	}
	must.OK(cl.t, third.Stop())
	leader, err := next.StepDown(ctx)
	must.OK(cl.t, err)
	if leader != first {
		cl.t.Fatalf("the leader is %s, want %s again", leader.Name, first.Name)
	}
	must.OK(cl.t, third.Start(ctx))
	cl.checkChallengesInvalid(h, usedChallenge, unusedChallenge)
	cl.mustLogin(h, roleKnown)
}

// checkChallengesInvalid checks that every node rejects each challenge with [attest.RuleChallenge],
// because no running plugin instance issued it.
func (cl *testCluster) checkChallengesInvalid(h *testHost, challenges ...*attest.Challenge) {
	cl.t.Helper()
	for i, c := range challenges {
		for _, n := range cl.Nodes {
			cl.checkRejected(cl.login(h, roleKnown, c, n), attest.RuleChallenge, "challenge %d on %s", i, n.Name)
		}
	}
}
