// SPDX-License-Identifier: Apache-2.0

package keylime_test

import (
	"context"
	"fmt"
	"strings"
	"testing"
	"time"

	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/scenarios"
	"funlab.casa/omen/internal/testutil/testnet"
	"funlab.casa/omen/tpmsim"
)

const toldFile = "/run/told"

// TestViolationQuarantines plays the whole way in real time: a file runs that the runtime policy
// does not have, the verifier fails the agent, omen-agent run has its host quarantined at the third
// look and tells somebody.
func TestViolationQuarantines(t *testing.T) {
	ctx, l := newLab(t, "", 10*time.Minute)
	must.OK(t, l.agent.Measure("/usr/bin/true"))
	l.renew(ctx, t, l.Auth)
	must.Get(l.tenant(ctx, "add", "-t", testnet.AuthIP, "--runtime-policy", l.runtimePolicy(t)))(t)
	l.attested(ctx, t, 1)
	l.mayQuarantine(ctx, t) // without the rule for reports, as before an upgrade's first omen apply
	must.OK(t, l.Spire.WriteFile("/usr/bin/tell", []byte("#!/bin/sh\necho \"$OMEN_HOST $OMEN_LEVEL $OMEN_KIND: $OMEN_REASON\" >>"+toldFile+"\n"), 0o755))
	l.turnOn(t, "[alarm]\ncommand = [\"/usr/bin/tell\"]\n")

	must.OK(t, l.agent.Measure("/tmp/miner"))
	l.await(ctx, t, time.Minute, func(w watched) bool { return w.State == stateInvalid })
	began := time.Now()
	daemon := must.Get(l.Spire.StartDaemon(ctx))(t)
	must.OK(t, l.Spire.AwaitSaid(ctx, 5*time.Minute, "ran the alarm command"))
	if took := time.Since(began); took < 2*time.Minute {
		t.Errorf("three polls in %s", took)
	}
	want(t, l.stateOf(ctx, t, "auth"), "quarantined by spire: Keylime failed it (3 of 5 polls): invalid quote, ima.validation.ima-ng.not_in_allowlist")
	want(t, string(must.Get(l.Spire.ReadFile(toldFile))(t)), "spire warning quarantine: Keylime fails auth, which is quarantined\n")
	want(t, must.Get(scenarios.Renew(ctx, l.Auth, 3))(t).Stderr, "host-disabled")
	must.OK(t, l.Spire.Said("quarantined a host"))
	if code := must.Get(daemon.Terminate(ctx))(t); code != 0 {
		t.Errorf("exit code %d", code)
	}
}

const stateInvalid = 9

// runtimePolicy writes one on the tenant's host, and returns its path.
func (l *lab) runtimePolicy(t *testing.T) string {
	t.Helper()
	const path = "/run/policy.json"
	must.OK(t, l.Spire.WriteFile(path, must.Get(l.agent.RuntimePolicy())(t), 0o644))
	return path
}

// mayQuarantine adds the one rule to spire's policy.
func (l *lab) mayQuarantine(ctx context.Context, t *testing.T) {
	t.Helper()
	l.allow(ctx, t, `path "auth/tpm/quarantine" { capabilities = ["update"] }`)
}

func (l *lab) allow(ctx context.Context, t *testing.T, rule string) {
	t.Helper()
	sys := must.Get(l.World.Bao.Admin(ctx))(t).Sys()
	policy := must.Get(sys.GetPolicyWithContext(ctx, "omen-host-spire"))(t)
	must.OK(t, sys.PutPolicyWithContext(ctx, "omen-host-spire", policy+"\n"+rule))
}

// turnOn writes quarantine = true, and more, into spire's agent.toml.
func (l *lab) turnOn(t *testing.T, more string) {
	t.Helper()
	text := strings.Replace(string(must.Get(l.Spire.ReadFile(testnet.AgentConfig))(t)), "[keylime]\n", "[keylime]\nquarantine = true\n", 1)
	must.OK(t, l.Spire.WriteFile(testnet.AgentConfig, []byte(text+more), 0o644))
}

// stateOf returns the state of a host, and who has changed it why.
func (l *lab) stateOf(ctx context.Context, t *testing.T, host string) string {
	t.Helper()
	record := must.Get(must.Get(l.World.Bao.Admin(ctx))(t).Logical().ReadWithContext(ctx, "auth/tpm/host/"+host))(t).Data
	if change, _ := record["state_change"].(map[string]any); len(change) > 0 {
		return fmt.Sprintf("%s by %s: %s", record["state"], change["by"], change["reason"])
	}
	return fmt.Sprint(record["state"])
}

// TestQuarantineKeepsItsBounds has verifier, registrar and OpenBao as they are, and looks that do
// not wait for the minute.
func TestQuarantineKeepsItsBounds(t *testing.T) {
	ctx, l := newLab(t, impatient, 15*time.Minute)
	for _, name := range []string{"web1", "web2", "web3", "web4", "calm"} {
		l.enrolWithAgent(ctx, t, name)
	}
	l.register(ctx, t, "spire", l.Spire.TPM, true)
	l.register(ctx, t, "liar", l.Auth.TPM, false) // it claims the endorsement key of auth
	stranger := tpmsim.Start(t)
	l.register(ctx, t, "stranger", stranger, true)
	l.turnOn(t, "")
	k := l.startPoller(ctx, t)
	states := func(words string) {
		t.Helper()
		var got []string
		for _, host := range []string{"web1", "web2", "web3", "web4", "calm", "auth", "spire"} {
			if strings.HasPrefix(l.stateOf(ctx, t, host), "quarantined") {
				got = append(got, host)
			}
		}
		if strings.Join(got, " ") != words {
			t.Fatalf("quarantined: %v, not %q", got, words)
		}
	}

	t.Log("an agent that cannot be reached has not failed")
	l.watch(ctx, t, "calm")
	l.awaitGivenUp(ctx, t, "calm")
	wantExactly(t, k.polls(5), "")

	t.Log("without the rule in its policy")
	l.fail(ctx, t, "web1")
	want(t, k.polls(3), "critical quarantine: Keylime fails agent web1, whose host cannot be quarantined: this host may not quarantine others")
	l.mayQuarantine(ctx, t)
	l.allow(ctx, t, controllerRule)
	l.wantNoOtherRight(ctx, t)
	l.forget(ctx, t, "web1")
	wantExactly(t, k.polls(5), "")

	t.Log("itself, a registration that was never activated, and a TPM of no host")
	l.fail(ctx, t, "spire", "liar", "stranger")
	want(t, k.polls(3), "warning quarantine: ", "spire, which does not quarantine itself",
		"agent liar, but its TPM is not known: the registrar has no activated registration of it", "agent stranger, but no host has "+idOf(t, stranger))
	l.forget(ctx, t, "spire", "liar", "stranger")

	t.Log("two of five, again and again")
	for range 2 {
		l.fail(ctx, t, "web1")
		k.polls(2)
		l.forget(ctx, t, "web1")
		wantExactly(t, k.polls(3), "")
	}
	states("")

	t.Log("the verifier is away")
	l.fail(ctx, t, "web1")
	k.polls(2)
	pid := strings.TrimSpace(string(must.Get(l.Spire.ReadFile("/run/omen-agent/verifier.pid"))(t)))
	must.Get(l.Spire.Must(ctx, "kill", "-KILL", "--", "-"+pid))(t)
	wantExactly(t, k.polls(9), "")
	want(t, k.polls(1), "warning verifier: Keylime's verifier does not say which hosts it fails")
	l.renew(ctx, t, l.Spire) // it starts the verifier, and the tenant has another certificate
	l.forget(ctx, t, "web1")
	l.fail(ctx, t, "web1")
	wantExactly(t, k.polls(2), "")
	states("")

	t.Log("OpenBao is away")
	must.OK(t, l.World.Bao.Stop())
	want(t, k.polls(1), "critical quarantine: Keylime fails agent web1, whose host cannot be quarantined: ", "unreachable")
	must.OK(t, l.World.Bao.Start(ctx))
	k.until("warning quarantine: Keylime fails web1, which is quarantined")
	states("web1")
	want(t, l.stateOf(ctx, t, "web1"), "quarantined by spire: Keylime failed it (", " of 5 polls): tenant quote failed")

	t.Log("a person enables it, and Keylime keeps its verdict")
	k.polls(9)
	must.Get(l.World.Bao.Write(ctx, "auth/tpm/host/web1/enable", nil))(t)
	want(t, k.polls(1), "web1, which was enabled")
	k.polls(2)
	states("")
	k.until("web1, which is quarantined")

	t.Log("with that, four in an hour; and the limit outlives the process")
	l.fail(ctx, t, "web2", "web3", "web4")
	const stopped = "critical quarantine: Keylime fails web3, which stays active: quarantines have stopped after 3 in an hour; web4, which stays active"
	want(t, k.polls(3), stopped)
	k = l.startPoller(ctx, t)
	want(t, k.polls(1), stopped)
	want(t, k.polls(15), stopped)
	states("web1 web2")
}

func wantExactly(t *testing.T, got, wanted string) {
	t.Helper()
	if got != wanted {
		t.Errorf("got %q, not %q", got, wanted)
	}
}

// wantNoOtherRight tries all else that can be done to a host, with a token of spire.
func (l *lab) wantNoOtherRight(ctx context.Context, t *testing.T) {
	t.Helper()
	client := must.Get(must.Get(l.World.Bao.Admin(ctx))(t).Clone())(t)
	client.SetToken(l.startPoller(ctx, t).say("token"))
	answer := must.Get(client.Logical().WriteWithContext(ctx, "auth/tpm/quarantine", map[string]any{"tpm_id": idOf(t, l.Spire.TPM)}))(t)
	wantExactly(t, fmt.Sprint(answer.Data["outcome"]), "own-tpm")
	for _, act := range []string{"", "/enable", "/disable", "/quarantine", "/accept-reset", "/replace", "/rename", "/report", "/keylime"} {
		_, err := client.Logical().WriteWithContext(ctx, "auth/tpm/host/web1"+act, map[string]any{"roles": "other"})
		want(t, fmt.Sprint(err), "Code: 403")
	}
	_, err := client.Logical().ReadWithContext(ctx, "auth/tpm/host/web1")
	want(t, fmt.Sprint(err), "Code: 403")
	_, err = client.Logical().DeleteWithContext(ctx, "auth/tpm/host/web1")
	want(t, fmt.Sprint(err), "Code: 403")
	_, err = l.World.Bao.Write(ctx, "auth/tpm/quarantine", map[string]any{"tpm_id": idOf(t, l.Auth.TPM)})
	want(t, fmt.Sprint(err), "the token is not that of an active host")
}
