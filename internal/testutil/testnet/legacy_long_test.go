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

// TestLegacyDeploymentFiles checks that the fixture reproduces the configuration files, owners and
// modes of the manual deployment.
func TestLegacyDeploymentFiles(t *testing.T) {
	ctx, n := newTestNetwork(t)
	spire, auth := n.Host(testnet.Spire), n.Host(testnet.Auth)
	if err := n.StartOpenBao(ctx, spire, testnet.DefaultHostNames()); err != nil {
		t.Fatalf("%v\n%s", err, n.TailLogs(20))
	}
	if _, err := n.InstallLegacyDeployment(ctx); err != nil {
		t.Fatalf("%v\n%s", err, n.TailLogs(20))
	}
	for _, tc := range []struct {
		host                     *testnet.Host
		path, contains, excludes string
	}{
		{spire, "/etc/keylime/verifier.conf", "\nserver_key = verifier.key           # Changed from: default\n", ""},
		{spire, "/etc/keylime/verifier.conf.backup-20260210", "\nenable_agent_mtls = False\n", "Changed"},
		{spire, "/etc/keylime/registrar.conf", "\ntrusted_client_ca = ca.crt          # Changed from: default\n", ""},
		{spire, "/etc/keylime/registrar.conf.backup-20260210", "\ntls_dir = default\n", "Changed"},
		{auth, "/etc/keylime/keylime-agent.conf", "\nserver_key = \"/etc/keylime/certs/agent.key\"        # Changed from: \"default\"\n", ""},
		{auth, "/etc/keylime/keylime-agent.conf.backup-20260210", "\nenable_agent_mtls = false\n", "Changed"},
	} {
		text, err := tc.host.ReadFile(tc.path)
		if err != nil {
			t.Error(err)
			continue
		}
		if !strings.Contains(string(text), tc.contains) {
			t.Errorf("%s has no line %q", tc.path, tc.contains)
		}
		if tc.excludes != "" && strings.Contains(string(text), tc.excludes) {
			t.Errorf("%s has %q", tc.path, tc.excludes)
		}
	}
	checkCertFileOwners(ctx, t, spire, "root:root", "ca.crt registrar.crt registrar.key verifier.crt verifier.key")
	checkCertFileOwners(ctx, t, auth, "keylime:tss", "agent.crt agent.key ca.crt")
	checkVersionOverHTTP(ctx, t)
}

func checkCertFileOwners(ctx context.Context, t *testing.T, h *testnet.Host, owner, names string) {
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
		got, err := h.MustRun(ctx, "stat", "-c", "%U:%G %a", testnet.CertsDir+"/"+name)
		if err != nil {
			t.Error(err)
			continue
		}
		if strings.TrimSpace(got.Stdout) != want {
			t.Errorf("%s:%s is %s, not %s", h.Name, name, got.Stdout, want)
		}
	}
}

// checkVersionOverHTTP queries the agent's version over plain HTTP, because the running legacy
// agent still has mTLS disabled.
func checkVersionOverHTTP(ctx context.Context, t *testing.T) {
	t.Helper()
	request, err := http.NewRequestWithContext(ctx, http.MethodGet, "http://"+testnet.AuthIP+":9002/version", nil)
	must.OK(t, err)
	response, err := http.DefaultClient.Do(request)
	must.OK(t, err)
	defer func() { _ = response.Body.Close() }()
	var body struct {
		Results struct {
			Version  string   `json:"supported_version"`
			Versions []string `json:"supported_versions"`
		} `json:"results"`
	}
	must.OK(t, json.NewDecoder(response.Body).Decode(&body))
	if body.Results.Version != "2.6" || len(body.Results.Versions) != 6 {
		t.Errorf("the agent claims %+v", body.Results)
	}
}
