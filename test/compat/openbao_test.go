// SPDX-License-Identifier: Apache-2.0

package compat_test

import (
	"context"
	"encoding/json"
	"strings"
	"testing"

	"github.com/openbao/openbao/api/v2"

	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/testnet"
)

// builtVersion returns the version of the programs under test.
func builtVersion(t *testing.T) string {
	t.Helper()
	tools := must.Get(testnet.FindTools())(t)
	return must.Get(tools.Version(t.Context()))(t)
}

// upgradeMount switches the auth mount to the plugin version under test, as
// docs/plugin/plugin-installation.md describes.
func upgradeMount(ctx context.Context, t *testing.T, bao *testnet.OpenBao) {
	t.Helper()
	must.Get(bao.Write(ctx, "sys/auth/tpm/tune", map[string]any{"plugin_version": builtVersion(t)}))(t)
	must.Get(bao.Write(ctx, "sys/plugins/reload/backend", map[string]any{"plugin": "tpm"}))(t)
}

// testRecords checks that every record of the auth mount still has the values that the release
// read.
func testRecords(ctx context.Context, t *testing.T, bao *testnet.OpenBao, wantRecords map[string]any) {
	client := must.Get(bao.AdminClient(ctx))(t)
	if running := readJSON(ctx, t, client, "sys/auth/tpm")["running_plugin_version"]; running != builtVersion(t) {
		t.Fatalf("the mount runs %v", running)
	}
	if len(wantRecords) < 200 {
		t.Fatalf("expected.json has only %d records", len(wantRecords))
	}
	for path, want := range wantRecords {
		got := readJSON(ctx, t, client, "auth/tpm/"+path)
		if strings.HasPrefix(path, "verdict/") {
			got, _ = got["roles"].(map[string]any)
		}
		if diff := findRegression(want, any(got)); diff != "" {
			t.Errorf("%s: %s", path, diff)
		}
	}
}

// readJSON reads a path from OpenBao, and converts the data to the types that encoding/json
// produces. It returns nil if the path does not exist.
func readJSON(ctx context.Context, t *testing.T, client *api.Client, path string) (data map[string]any) {
	t.Helper()
	secret := must.Get(client.Logical().ReadWithContext(ctx, path))(t)
	if secret == nil {
		return nil
	}
	must.OK(t, json.Unmarshal(must.Get(json.Marshal(secret.Data))(t), &data))
	return data
}

// testLogin logs a stored host in with its TPM. If the host is expected to be rejected, testLogin
// checks the rejection, readmits the host, and logs in again.
func testLogin(ctx context.Context, t *testing.T, h *testHost, bao *testnet.OpenBao, name string, host storedHost) {
	h.loadStoredHost(ctx, t, name, "")
	login := []string{"login", "--role", host.Role}
	switch host.Rule {
	case "":
	case "ticket":
		h.runAgentJSON(ctx, t, "renew", "--ticket-file", "/etc/omen-agent/ticket")
	default:
		h.wantRejected(ctx, t, host.Rule, login...)
		if !readmitHost(ctx, t, bao, name, host.TPMID) {
			return
		}
	}
	if got := h.runAgentJSON(ctx, t, login...)["host"]; got != host.Host {
		t.Errorf("logs in as %v, not %s", got, host.Host)
	}
}

// readmitHost does what an operator would do to readmit a rejected host. It returns false if the
// host should stay rejected.
func readmitHost(ctx context.Context, t *testing.T, bao *testnet.OpenBao, name, tpmID string) bool {
	t.Helper()
	path := "auth/tpm/host/" + name
	data := map[string]any{}
	switch name {
	case "waiting":
		path = "auth/tpm/pending/" + tpmID + "/approve"
		data = map[string]any{"name": name, "roles": []string{"guests"}}
	case "disabled", "quarantined":
		path += "/enable"
	case "clone":
		path += "/accept-reset"
	case "deleted", "denied":
		must.Get(must.Get(bao.AdminClient(ctx))(t).Logical().DeleteWithContext(ctx, "auth/tpm/tombstone/"+tpmID))(t)
		data = map[string]any{"tpm_ids": []string{tpmID}, "roles": []string{"edge", "guests"}}
	default:
		return false
	}
	must.Get(bao.Write(ctx, path, data))(t)
	return true
}
