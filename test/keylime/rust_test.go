// SPDX-License-Identifier: Apache-2.0

//go:build keylimeagent

package keylime_test

import (
	"context"
	"crypto/x509"
	"errors"
	"os"
	"strings"
	"testing"
	"time"

	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/scenarios"
	"funlab.casa/omen/internal/testutil/testnet"
)

// verifierRetryWindow is how long Keylime's verifier, with its own settings, goes on asking an
// agent that does not answer.
const verifierRetryWindow = 62 * time.Second

// rustStateInvalidQuote is the state of an agent whose quote the verifier refused.
const rustStateInvalidQuote = 9

// newRustEnv is newTestEnv with the verifier's own patience, and an agent that attests.
func newRustEnv(t *testing.T, verifierConfig string) (context.Context, *testEnv) {
	t.Helper()
	if os.Getenv(testnet.RustAgentVariable) == "" {
		t.Fatal("no agent to test: make test-keylime-agent KEYLIME_AGENT=/path/to/keylime_agent")
	}
	ctx, env := newTestEnv(t, verifierConfig, 8*time.Minute)
	env.renew(ctx, t, env.Auth)
	env.addAgentToVerifier(ctx, t)
	env.waitForAttestation(ctx, t, 0)
	return ctx, env
}

// TestRenewalsDoNotInterruptAttestation: three new keys for the agent, and one set that its
// service does not start with, and the verifier goes on counting; it never gives
// the agent up.
func TestRenewalsDoNotInterruptAttestation(t *testing.T) {
	ctx, env := newRustEnv(t, "")
	for range 3 {
		before, leaf := env.waitForAttestation(ctx, t, 0), env.agentCertificate(t)
		env.renew(ctx, t, env.Auth)
		if renewed := env.agentCertificate(t); string(renewed.RawSubjectPublicKeyInfo) == string(leaf.RawSubjectPublicKeyInfo) {
			t.Error("the key is the old one")
		}
		env.checkAttestationContinues(ctx, t, before.Count)
	}
	before, leaf := env.waitForAttestation(ctx, t, 0), env.agentCertificate(t)
	env.breakNextStart(ctx, t)
	start := time.Now()
	must.Get(scenarios.Renew(ctx, env.Auth, 8))(t)
	t.Logf("refused and rolled back in %.1f s", time.Since(start).Seconds())
	if !env.agentCertificate(t).Equal(leaf) {
		t.Error("not rolled back")
	}
	env.checkAttestationContinues(ctx, t, before.Count)
	env.renew(ctx, t, env.Spire) // the verifier's own restart, with a new client certificate
	env.checkAttestationContinues(ctx, t, before.Count)
}

// checkAttestationContinues wants the count to move within the verifier's patience, and never a state
// that the verifier does not come back from.
func (env *testEnv) checkAttestationContinues(ctx context.Context, t *testing.T, count int) {
	t.Helper()
	start := time.Now()
	status := env.waitForAgentStatus(ctx, t, verifierRetryWindow, func(s agentStatus) bool {
		if s.State == stateFailed || s.State == rustStateInvalidQuote {
			t.Fatalf("the verifier says %+v", s)
		}
		return s.State == stateGetQuote && s.Count > count
	})
	t.Logf("attestation_count %d, then %d, after %.1f s", count, status.Count, time.Since(start).Seconds())
	if output := env.verify(ctx, t, 0); strings.Contains(output, "reactivated") {
		t.Errorf("reactivated:\n%s", output)
	}
}

// breakNextStart has the agent's next start fail, once.
func (env *testEnv) breakNextStart(ctx context.Context, t *testing.T) {
	t.Helper()
	must.Get(env.Auth.Must(ctx, "sh", "-ec", `cd /usr/bin && cp -a keylime_agent keylime_agent.good
printf '#!/bin/sh\nmv /usr/bin/keylime_agent.good /usr/bin/keylime_agent\nexit 1\n' > keylime_agent.bad
chmod 0755 keylime_agent.bad && mv keylime_agent.bad keylime_agent`))(t)
}

func (env *testEnv) agentCertificate(t *testing.T) *x509.Certificate {
	t.Helper()
	return must.Get(env.Auth.Installed("agent"))(t)
}

// TestAgentRecoversFromExpiredCertificate: the agent's certificate runs out, the verifier gives it
// up, and a renewal and omen-agent verify bring it back.
func TestAgentRecoversFromExpiredCertificate(t *testing.T) {
	ctx, env := newRustEnv(t, "max_retries = 3\n") // 14 s, enough for a restart
	env.setCertificateTTL(ctx, t, "75s")
	env.renew(ctx, t, env.Auth)
	shortLived := env.agentCertificate(t)
	t.Logf("valid until %s", shortLived.NotAfter)
	if remaining := time.Until(shortLived.NotAfter); remaining > time.Minute*2 {
		t.Fatalf("valid for %s", remaining)
	}
	env.waitForAttestation(ctx, t, 0)
	env.waitForAgentStatus(ctx, t, 3*time.Minute, func(s agentStatus) bool { return s.State == stateFailed })
	if time.Now().Before(shortLived.NotAfter) {
		t.Fatal("given up before the certificate ran out")
	}
	env.setCertificateTTL(ctx, t, "24h")
	env.renew(ctx, t, env.Auth)
	checkContains(t, env.verify(ctx, t, 0), "reactivated: the verifier had given it up")
	env.waitForAttestation(ctx, t, 0)
}

// setCertificateTTL bounds what OpenBao issues to auth.
func (env *testEnv) setCertificateTTL(ctx context.Context, t *testing.T, ttl string) {
	t.Helper()
	admin := must.Get(env.World.Bao.Admin(ctx))(t)
	const role = "pki_int/roles/" + testnet.Auth + ".server"
	secret := must.Get(admin.Logical().ReadWithContext(ctx, role))(t)
	if secret == nil {
		t.Fatal(errors.New("no role " + role))
	}
	secret.Data["max_ttl"], secret.Data["ttl"] = ttl, ttl
	must.Get(admin.Logical().WriteWithContext(ctx, role, secret.Data))(t)
}
