// SPDX-License-Identifier: Apache-2.0

//go:build long

package testnet_test

import (
	"context"
	"encoding/json"
	"net/http"
	"strings"
	"testing"

	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/testnet"
)

// TestSeed holds the laid files against what the seed document says.
func TestSeed(t *testing.T) {
	ctx, w := newWorld(t)
	spire, auth := w.Host(testnet.Spire), w.Host(testnet.Auth)
	if err := w.StartOpenBao(ctx, spire, testnet.StoryNames()); err != nil {
		t.Fatalf("%v\n%s", err, w.Logs(20))
	}
	if _, err := w.LaySeed(ctx); err != nil {
		t.Fatalf("%v\n%s", err, w.Logs(20))
	}
	for _, check := range []struct {
		host                *testnet.Host
		path, contains, not string
	}{
		{spire, "/etc/keylime/verifier.conf", "\nserver_key = verifier.key           # Changed from: default\n", ""},
		{spire, "/etc/keylime/verifier.conf.backup-20260210", "\nenable_agent_mtls = False\n", "Changed"},
		{spire, "/etc/keylime/registrar.conf", "\ntrusted_client_ca = ca.crt          # Changed from: default\n", ""},
		{spire, "/etc/keylime/registrar.conf.backup-20260210", "\ntls_dir = default\n", "Changed"},
		{auth, "/etc/keylime/keylime-agent.conf", "\nserver_key = \"/etc/keylime/certs/agent.key\"        # Changed from: \"default\"\n", ""},
		{auth, "/etc/keylime/keylime-agent.conf.backup-20260210", "\nenable_agent_mtls = false\n", "Changed"},
	} {
		text, err := check.host.ReadFile(check.path)
		if err != nil {
			t.Error(err)
			continue
		}
		if !strings.Contains(string(text), check.contains) {
			t.Errorf("%s has no line %q", check.path, check.contains)
		}
		if check.not != "" && strings.Contains(string(text), check.not) {
			t.Errorf("%s has %q", check.path, check.not)
		}
	}
	checkSeedOwners(ctx, t, spire, "root:root", "ca.crt registrar.crt registrar.key verifier.crt verifier.key")
	checkSeedOwners(ctx, t, auth, "keylime:tss", "agent.crt agent.key ca.crt")
	checkPlainVersion(ctx, t)
}

func checkSeedOwners(ctx context.Context, t *testing.T, h *testnet.Host, owner, names string) {
	t.Helper()
	entries, err := h.ReadDir(testnet.CertsDir)
	must.OK(t, err)
	if len(entries) != len(strings.Fields(names)) {
		t.Errorf("%s has %v, not %s", h.Name, entries, names)
	}
	for name := range strings.FieldsSeq(names) {
		want := owner + " 644"
		if strings.HasSuffix(name, ".key") {
			want = owner + " 600"
		}
		got, err := h.Must(ctx, "stat", "-c", "%U:%G %a", testnet.CertsDir+"/"+name)
		if err != nil {
			t.Error(err)
			continue
		}
		if strings.TrimSpace(got.Stdout) != want {
			t.Errorf("%s:%s is %s, not %s", h.Name, name, got.Stdout, want)
		}
	}
}

// checkPlainVersion asks the agent as the seed has it, with mTLS still off.
func checkPlainVersion(ctx context.Context, t *testing.T) {
	t.Helper()
	request, err := http.NewRequestWithContext(ctx, http.MethodGet, "http://"+testnet.AuthIP+":9002/version", nil)
	must.OK(t, err)
	response, err := http.DefaultClient.Do(request)
	must.OK(t, err)
	defer func() { _ = response.Body.Close() }()
	var answer struct {
		Results struct {
			Version  string   `json:"supported_version"`
			Versions []string `json:"supported_versions"`
		} `json:"results"`
	}
	must.OK(t, json.NewDecoder(response.Body).Decode(&answer))
	if answer.Results.Version != "2.6" || len(answer.Results.Versions) != 6 {
		t.Errorf("the agent claims %+v", answer.Results)
	}
}
