// SPDX-License-Identifier: Apache-2.0

package agent

import (
	"bytes"
	"crypto/sha256"
	"crypto/x509"
	"errors"
	"slices"
	"testing"
	"time"

	"github.com/google/go-tpm/tpm2"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/internal/host/bao"
	"funlab.casa/omen/internal/host/step"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/testenv"
	"funlab.casa/omen/issuer"
	"funlab.casa/omen/tpmsim"
)

// The first login omits the event log. A server that has not evaluated this boot yet requests the
// log, and the second login includes it.
func TestLoginSendsEventLogOnRequest(t *testing.T) {
	s := newFakeBao(t, "event-log-needed")
	f := newLoginFixture(t, s)
	session, err := f.login(t, nil)
	must.OK(t, err)
	if session.Host != "spire" || session.RenewAfter != time.Hour {
		t.Errorf("session %+v", session)
	}
	if len(s.logins) != 2 || s.logins[0].PCRs != nil || s.logins[0].EventLog != nil {
		t.Fatalf("%d logins, the first with %d values", len(s.logins), len(s.logins[0].PCRs))
	}
	second := s.logins[1]
	hash := sha256.Sum256(second.EventLog)
	if len(second.PCRs) != 2 || string(second.EventLog) != "an event log" || !bytes.Equal(hash[:], second.EventLogHash) {
		t.Errorf("second login: %d values, log %q", len(second.PCRs), second.EventLog)
	}
	if second.WantedName != "spire" || second.Ticket != nil {
		t.Errorf("wanted name %q, ticket %v", second.WantedName, second.Ticket)
	}
}

// Each rejection rule allows one retry, independently of other rules. For example, a failover can
// occur after the server has requested the event log, but before the agent has sent it.
func TestLoginRetriesOncePerRule(t *testing.T) {
	for _, tc := range []struct {
		script []string
		logins int
		rule   attest.Rule // rule of the final error; "" if the login succeeds
	}{
		{[]string{"event-log-needed", "challenge"}, 3, ""},
		{[]string{"challenge", "freshness", "state", "event-log-needed"}, 5, ""},
		{[]string{"event-log-needed", "event-log-needed"}, 2, "event-log-needed"},
		{[]string{"state", "challenge", "state"}, 3, "state"},
		{[]string{"event-log-needed", "event-log"}, 2, "event-log"},
		{[]string{"event-log-needed", "pcr-digest"}, 2, "pcr-digest"},
		{[]string{"clone"}, 1, "clone"},
		{[]string{"key"}, 1, "key"},
		{[]string{"name-taken"}, 1, "name-taken"},
		{[]string{"pending"}, 1, "pending"},
	} {
		s := newFakeBao(t, tc.script...)
		_, err := newLoginFixture(t, s).login(t, nil)
		var baoErr *bao.Error
		if errors.As(err, &baoErr) != (tc.rule != "") || baoErr != nil && baoErr.Rule != tc.rule || len(s.logins) != tc.logins {
			t.Errorf("%v: %v after %d logins", tc.script, err, len(s.logins))
		}
		if id := step.ErrorOf(err).TPMID; (id.Check() == nil) != (tc.rule != "") {
			t.Errorf("%v: the error %v has the TPM ID %q", tc.script, err, id)
		}
	}
}

// If the node that issued the challenge fails, the agent repeats the whole exchange at another
// node, with that node's audience. It sends no further request to the failed node.
func TestLoginFailsOverToAnotherNode(t *testing.T) {
	for _, fault := range []string{"cut", "redirect", "busy", "failing"} {
		t.Run(fault, func(t *testing.T) {
			failingNode := newFakeBao(t, fault, "ak-shape")
			healthyNode := newFakeBao(t)
			session, err := newLoginFixture(t, failingNode, healthyNode).login(t, nil)
			must.OK(t, err)
			if session.Node.Address != healthyNode.URL || healthyNode.logins[0].Audience != healthyNode.URL+"||auth/tpm" {
				t.Errorf("logged in at %s for %s", session.Node.Address, healthyNode.logins[0].Audience)
			}
			if want := []string{"auth/tpm/challenge", "auth/tpm/login"}; !slices.Equal(failingNode.paths, want) || !slices.Equal(healthyNode.paths, want) {
				t.Errorf("asked %v and %v", failingNode.paths, healthyNode.paths)
			}
		})
	}
}

// Retries after node failures are limited by time, not by the number of attempts.
func TestLoginSurvivesSeveralNodeFailures(t *testing.T) {
	first := newFakeBao(t, "cut")
	second := newFakeBao(t, "failing")
	third := newFakeBao(t, "redirect")
	session, err := newLoginFixture(t, first, second, third).login(t, nil)
	must.OK(t, err)
	if n := len(first.logins) + len(second.logins) + len(third.logins); n != 4 || session.Node.Address != first.URL {
		t.Errorf("%d logins, in at %s", n, session.Node.Address)
	}
}

func TestLoginStopsRetryingAfterDeadline(t *testing.T) {
	f := &loginAttempt{deadline: time.Now().Add(-time.Second)}
	if f.shouldRetry(step.Wrap(StepLogin, "", &bao.Error{Op: "login", Kind: bao.KindUnreachable})) {
		t.Error("the login is retried after its deadline")
	}
}

// Services must restart at most once per tenth of the shortest certificate lifetime, even if the
// server requests more frequent renewals.
func TestServerRequestedRenewalsAreRateLimited(t *testing.T) {
	now := time.Now()
	orderWithLifetime := func(lifetime time.Duration) *order {
		return &order{issued: &issuer.Issued{Leaf: &x509.Certificate{NotBefore: now, NotAfter: now.Add(lifetime)}}}
	}
	orders := []*order{orderWithLifetime(90 * 24 * time.Hour), orderWithLifetime(24 * time.Hour)}
	due := now.Add(16 * time.Hour)
	for after, want := range map[time.Duration]time.Time{
		0: due, time.Second: now.Add(144 * time.Minute), 2 * time.Hour: now.Add(144 * time.Minute), 3 * time.Hour: now.Add(3 * time.Hour), 48 * time.Hour: due,
	} {
		if got := (&Status{NextRenewal: due, RenewBy: renewBy(now, after, orders)}).Due(); !got.Equal(want) {
			t.Errorf("hint %s: renewal in %s, want %s", after, got.Sub(now), want.Sub(now))
		}
	}
	if got := (&Status{RenewBy: renewBy(now, time.Hour, orders)}).Due(); !got.IsZero() {
		t.Errorf("nothing is installed, and renewal is due only at %v", got)
	}
}

// An older server may reject the EK intermediates stored in a TPM, or accept fewer of them. The
// agent must then retry the login without the intermediates.
func TestLoginRetriesWithoutEKChain(t *testing.T) {
	testenv.Require(t, testenv.Swtpm())
	for _, rule := range []attest.Rule{attest.RuleSize, attest.RuleEKCertificate} {
		s := newFakeBao(t)
		s.rejectIntermediates = rule
		f := newLoginFixture(t, s)
		must.OK(t, f.sim.DefineNV(0x1c00100, tpm2.TPMANV{AuthRead: true}, tpmsim.TestCA(t).Issuer().Raw))
		if _, err := f.login(t, nil); err != nil {
			t.Errorf("%s: %v", rule, err)
		}
		if got := s.countRequests("challenge"); got != 2 {
			t.Errorf("%s: asked for %d challenges", rule, got)
		}
	}
}
