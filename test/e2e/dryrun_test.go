// SPDX-License-Identifier: Apache-2.0

package e2e_test

import (
	"context"
	"crypto/sha256"
	"encoding/json"
	"fmt"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"funlab.casa/omen/internal/host/agent"
	"funlab.casa/omen/internal/shared/config"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/testca"
	"funlab.casa/omen/internal/testutil/testnet"
)

// snapshotWithState is like snapshotInstallDirs, but includes the content of the state files. They
// hold the renewal schedule, the last failure and the TPM record.
func snapshotWithState(t *testing.T, h *testnet.Host) fileSnapshot {
	t.Helper()
	snapshot := snapshotInstallDirs(t, h)
	snapshot.addTree(t, h, "/etc/web")
	for name := range snapshot {
		if strings.HasPrefix(name, "/var/lib/omen-agent/state/") && name != config.LastValidDir {
			snapshot[name] += fmt.Sprintf(" %x", sha256.Sum256(must.Get(h.ReadFile(name))(t)))
		}
	}
	snapshot["unsaved failure"] = fmt.Sprint(h.Exists("/run/omen-agent/.unsaved-failure.json"))
	return snapshot
}

// dryRun runs "omen-agent renew --dry-run", and checks its exit code. The command must neither
// change the host's files nor make OpenBao issue a certificate. Tests that call it must not be
// parallel, because other hosts would add certificates.
func (env *testEnv) dryRun(ctx context.Context, t *testing.T, h *testnet.Host, code int, args ...string) testnet.Result {
	t.Helper()
	client := must.Get(env.Network.Bao.AdminClient(ctx))(t)
	listSerials := func() any { return must.Get(client.Logical().ListWithContext(ctx, "pki_int/certs"))(t).Data["keys"] }
	files, serials := snapshotWithState(t, h), listSerials()
	result := runAgent(ctx, t, h, append([]string{"renew", "--dry-run"}, args...)...)
	if result.Code != code {
		t.Fatal(result.ExitCodeError(h, code))
	}
	checkUnchanged(t, files, snapshotWithState(t, h))
	if diff := cmp.Diff(serials, listSerials()); diff != "" {
		t.Errorf("OpenBao has issued certificates:\n%s", diff)
	}
	return result
}

func TestDryRunChangesNothing(t *testing.T) {
	ctx, env := sharedEnv(t)
	h := setUpWebServerHost(t, env.addHost(ctx, t, "dry-run", testnet.Tenant), "sealed", "")
	want := "host dry-run would renew web: " + h.names.Server[0] + " (key sealed to the TPM) would reload /bin/sh " +
		"The dry run succeeded. Nothing was issued, installed or restarted."
	if got := env.dryRun(ctx, t, h.Host, 0).Stdout; strings.Join(strings.Fields(got), " ") != want {
		t.Errorf("before the first renewal:\n%s", got)
	}

	// A successful dry run must not clear the record of a failed renewal.
	renew(ctx, t, h.Host, 0)
	must.OK(t, h.WriteFile(failReloadFile, nil, 0o644))
	renew(ctx, t, h.Host, 8)
	must.OK(t, h.WriteFile(failReloadFile, nil, 0o644))
	if got := env.dryRun(ctx, t, h.Host, 0).Stdout; strings.Join(strings.Fields(got), " ") != want {
		t.Errorf("after a failed renewal:\n%s", got)
	}
	if !h.Exists(failReloadFile) { // the reload command deletes this file
		t.Error("the reload command has run")
	}
}

func TestDryRunListsOnlyAffectedKeylimeServices(t *testing.T) {
	ctx, env := sharedEnv(t)
	for flags, want := range map[string]struct{ certificates, services int }{
		"":                              {4, 2},
		"--certificate=verifier-client": {1, 1},
		"--certificate=tenant":          {1, 0},
	} {
		var result agent.DryRunResult
		must.OK(t, json.Unmarshal([]byte(env.dryRun(ctx, t, env.Spire, 0, strings.Fields("--json "+flags)...).Stdout), &result))
		if result.Host != "spire" || len(result.Certificates) != want.certificates || len(result.Services) != want.services {
			t.Errorf("%q: %+v", flags, result)
		}
	}
	env.dryRun(ctx, t, env.Spire, 2, "--certificate=none")
}

func TestDryRunFailsLikeRenewal(t *testing.T) {
	ctx, env := sharedEnv(t)
	h := setUpWebServerHost(t, env.addHost(ctx, t, "dry-run-fails", testnet.Tenant), "sealed", "")
	renew(ctx, t, h.Host, 0)
	must.OK(t, h.WriteFile("/etc/omen-agent/other-root.pem", testca.New(t, "other").RootPEM, 0o644))
	original := string(must.Get(h.ReadFile(testnet.AgentConfig))(t))
	for _, tc := range []struct {
		name, old, replacement string
		code                   int
		want                   string
	}{
		{"missing TPM", "\ndevice", "\ndevice = \"unix:/none\"\n# ", 5, "error: tpm: "},
		{"refused login", "\nrole", "\nrole = \"none\"\n# ", 3, "refused: role"},
		{"forbidden PKI role", "\nusage", "\nrole = \"spire.server\"\nusage", 6, "permission denied"},
		{"forbidden name", "\nusage", "\ndns = [\"other.example.test\"]\nusage", 6, "other.example.test not allowed"},
		{"untrusted CA", "\nusage", "\nanchor = \"/etc/omen-agent/other-root.pem\"\nusage", 6, "error: check web: "},
		{"unknown file owner", "\ncombined", "\nowner = \"no-such-user\"\ncombined", 7, "no-such-user"},
	} {
		t.Run(tc.name, func(t *testing.T) {
			if !strings.Contains(original, tc.old) {
				t.Fatalf("agent.toml does not contain %q:\n%s", tc.old, original)
			}
			h.replaceFile(t, testnet.AgentConfig, []byte(strings.Replace(original, tc.old, tc.replacement, 1)))
			for _, result := range []testnet.Result{env.dryRun(ctx, t, h.Host, tc.code), renew(ctx, t, h.Host, tc.code)} {
				if !strings.Contains(result.Stderr, tc.want) {
					t.Errorf("%q is not in:\n%s", tc.want, result.Stderr)
				}
			}
		})
	}
}
