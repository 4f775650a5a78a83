// SPDX-License-Identifier: Apache-2.0

package keylime_test

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"strings"
	"testing"
	"time"

	"funlab.casa/omen/internal/testutil/listenerca"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/scenarios"
	"funlab.casa/omen/internal/testutil/testnet"
	"funlab.casa/omen/internal/testutil/wait"
)

// A lab is the story's two hosts, with a real agent of Keylime on auth.
type lab struct {
	*scenarios.Story
	agent *testnet.KeylimeAgent // on auth

	markers map[string]string // the metadata with which Omen would add each agent that register has made
}

// newLab brings the story to where spire has its certificates and its services
// run, and puts an agent on auth, not yet started. drop is added to the verifier's
// configuration.
func newLab(t *testing.T, drop string, limit time.Duration) (context.Context, *lab) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), limit)
	t.Cleanup(cancel)
	l := &lab{Story: &scenarios.Story{}, markers: map[string]string{}}
	t.Cleanup(func() { must.OK(t, l.Close()) })
	t.Cleanup(func() {
		if t.Failed() && l.World != nil {
			t.Log(l.World.Logs(12))
		}
	})
	for _, step := range scenarios.Steps()[:4] {
		told, err := step.Run(ctx, l.Story)
		if err != nil {
			t.Fatalf("%s: %v", step.Name, err)
		}
		t.Logf("%s: %s", step.Name, told)
	}
	l.configure(ctx, t, drop)
	l.agent = must.Get(l.World.InstallKeylimeAgent(ctx, l.Auth))(t)
	l.renew(ctx, t, l.Spire)
	return ctx, l
}

// configure has the tenant's host watch the agent, and tells Keylime what the
// test needs: whom to trust for the agent's TPM, and how soon to give up.
func (l *lab) configure(ctx context.Context, t *testing.T, drop string) {
	t.Helper()
	certificates := testnet.SpireCertificates()
	certificates[3].Agents = []string{testnet.AgentUUID}
	must.OK(t, l.Spire.WriteAgentConfig(certificates))
	issuer := listenerca.CertificatePEM(l.World.VendorIssuer().Raw)
	user := must.Get(l.Spire.User("keylime"))(t)
	must.Get(l.Spire.Must(ctx, "install", "-d", "-o", "keylime", "-m", "0700", "/var/lib/keylime/tpm_cert_store"))(t)
	must.OK(t, l.Spire.WriteFileAs("/var/lib/keylime/tpm_cert_store/issuer.pem", issuer, 0o400, user.UID, user.GID))
	must.OK(t, l.Spire.WriteFileAs("/etc/keylime/verifier.conf.d/10-test.conf", []byte("[verifier]\n"+drop), 0o400, user.UID, user.GID))
}

// renew runs omen-agent renew.
func (l *lab) renew(ctx context.Context, t *testing.T, h *testnet.Host) {
	t.Helper()
	began := time.Now()
	must.Get(scenarios.Renew(ctx, h, 0))(t)
	t.Logf("renewed on %s in %.1f s", h.Name, time.Since(began).Seconds())
}

// add gives the agent to the verifier.
func (l *lab) add(ctx context.Context, t *testing.T) {
	t.Helper()
	must.Get(l.tenant(ctx, "add", "-t", testnet.AuthIP))(t)
}

func (l *lab) tenant(ctx context.Context, command string, more ...string) (testnet.Result, error) {
	return l.Spire.KeylimeTenant(ctx, append([]string{"-c", command, "--uuid", testnet.AgentUUID}, more...)...)
}

// wantTenant wants Keylime's own command to say that the agent is attested.
func (l *lab) wantTenant(ctx context.Context, t *testing.T) {
	t.Helper()
	tell := func() string { return must.Get(l.tenant(ctx, "status"))(t).Stdout }
	want(t, between(t, tell, `"operational_state": "Get Quote"`), `"operational_state": "Get Quote"`, `"attestation_status": "PASS"`)
}

// between asks until the answer holds a word, for half a minute: after each quote the
// verifier has the agent in another state for a moment.
func between(t *testing.T, tell func() string, word string) (told string) {
	t.Helper()
	for deadline := time.Now().Add(30 * time.Second); ; {
		if told = tell(); strings.Contains(told, word) || time.Now().After(deadline) {
			return told
		}
	}
}

// watched is what the verifier tells of the agent.
type watched struct {
	State  int    `json:"operational_state"`
	Status string `json:"attestation_status"`
	Count  int    `json:"attestation_count"`
}

// States of an agent, as Keylime counts them.
const (
	getQuote = 3
	failed   = 7
)

// status asks the verifier, as the tenant does.
func (l *lab) status(ctx context.Context) (watched, error) {
	var answer struct {
		Results watched `json:"results"`
	}
	client, err := l.Spire.Pair("tenant")
	if err != nil {
		return answer.Results, err
	}
	code, body, err := l.World.AsClient(ctx, client, "https://"+testnet.SpireIP+":8881/v2.6/agents/"+testnet.AgentUUID)
	if err == nil && code != http.StatusOK {
		err = fmt.Errorf("status %d", code)
	}
	if err == nil {
		err = json.Unmarshal(body, &answer)
	}
	return answer.Results, err
}

// await waits until the verifier says what is wanted.
func (l *lab) await(ctx context.Context, t *testing.T, limit time.Duration, want func(watched) bool) watched {
	t.Helper()
	ctx, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	var last watched
	err := wait.Poll(ctx, func(ctx context.Context) error {
		now, err := l.status(ctx)
		if err == nil {
			last = now
			if !want(now) {
				err = errors.New("not yet")
			}
		}
		return err
	})
	if err != nil {
		t.Fatalf("the verifier says %+v: %v", last, err)
	}
	return last
}

// attested waits until the count is above.
func (l *lab) attested(ctx context.Context, t *testing.T, above int) watched {
	t.Helper()
	return l.await(ctx, t, 30*time.Second, func(w watched) bool {
		return w.State == getQuote && w.Status == "PASS" && w.Count > above
	})
}

// verify runs omen-agent verify on spire, and wants this exit code.
func (l *lab) verify(ctx context.Context, t *testing.T, code int, flags ...string) string {
	t.Helper()
	args := append([]string{"--config", testnet.AgentConfig, "verify"}, flags...)
	result := must.Get(l.Spire.RunAgent(ctx, args...))(t)
	if result.Code != code {
		t.Fatal(result.Unexpected(l.Spire, code))
	}
	return result.Stdout
}
