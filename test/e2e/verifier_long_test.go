// SPDX-License-Identifier: Apache-2.0

//go:build long

package e2e_test

import (
	"context"
	"maps"
	"slices"
	"strings"
	"testing"

	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/testnet"
)

// TestRenewalRollsBackIfNotServed covers a verifier that does not present its new certificate.
// omen-agent must restore the previous certificate set and drop-ins, and the verifier must present
// the previous certificate again.
func TestRenewalRollsBackIfNotServed(t *testing.T) {
	t.Parallel()
	ctx, env := sharedEnv(t)
	h := env.addHost(ctx, t, "back", testnet.Verifier)
	h.wrapProgram(ctx, t, "keylime_verifier")

	t.Run("first installation", func(t *testing.T) {
		before := snapshotPersistentFiles(t, h.Host)
		h.breakNextStart(t, "exit 1")
		h.checkRenewalRollsBack(ctx, t, "reload", "keylime_verifier: service is not running")
		h.checkNothingInstalled(ctx, t, before)
	})
	renew(ctx, t, h.Host, 0)
	// Simulate a drop-in that an older version of omen-agent wrote with different content.
	must.Get(h.MustRun(ctx, "sh", "-ec", "echo '# older version' >> /etc/keylime/verifier.conf.d/50-omen.conf"))(t)
	for _, tc := range []struct{ name, command, wantStep, wantError string }{
		{"does not start", "exit 1", "reload", "keylime_verifier: service is not running"},
		{"serves a different certificate", `export KEYLIME_VERIFIER_TLS_DIR=/run/keylime/other`, "probe", "certificate verifier: "},
	} {
		t.Run(tc.name, func(t *testing.T) {
			must.Get(h.MustRun(ctx, "sh", "-ec", "rm -rf /run/keylime/other; cp -aL /etc/keylime/certs /run/keylime/other; chown -R keylime /run/keylime/other"))(t)
			before := snapshotPersistentFiles(t, h.Host)
			leaf := h.servedCertificate(ctx, t)
			h.breakNextStart(t, tc.command)
			h.checkRenewalRollsBack(ctx, t, tc.wantStep, tc.wantError)
			checkUnchanged(t, before, snapshotPersistentFiles(t, h.Host))
			h.checkServes(ctx, t, leaf)
			h.checkServesInstalled(ctx, t)
		})
	}
	renew(ctx, t, h.Host, 0)
	h.checkServesInstalled(ctx, t)
}

// checkNothingInstalled checks that the host has no certificates installed, and that its service is
// not running.
func (h *testHost) checkNothingInstalled(ctx context.Context, t *testing.T, before fileSnapshot) {
	t.Helper()
	after := snapshotPersistentFiles(t, h.Host)
	for name := range after {
		if strings.HasPrefix(name, "/var/lib/omen-agent") && before[name] == "" {
			delete(after, name)
		}
	}
	checkUnchanged(t, before, after)
	for _, dir := range []string{"/var/lib/omen-agent/keylime", "/run/omen-agent"} {
		// The rejected certificate set is kept for inspection, and an empty directory may remain on
		// the tmpfs.
		if leftover := must.Get(h.MustRun(ctx, "find", dir, "-mindepth", "1", "-not", "-path", "*/refused-*", "-not", "-path", "/run/omen-agent/keylime"))(t); leftover.Stdout != "" {
			t.Errorf("unexpected files: %s", leftover.Stdout)
		}
	}
	if leftover := must.Get(h.Run(ctx, "pgrep", "-f", "keylime_"+h.service))(t); leftover.Code != 1 {
		t.Errorf("the service is still running: %s", leftover.Stdout)
	}
}

// TestRenewSingleCertificate renews one of four certificates. The other three must be carried over
// byte for byte, and only the service that uses the renewed certificate may restart.
func TestRenewSingleCertificate(t *testing.T) {
	ctx, env := sharedEnv(t)
	for _, tc := range []struct {
		name          string
		wantRestarted []string
	}{
		{"tenant", nil},
		{"registrar", []string{"keylime-registrar"}},
	} {
		t.Run(tc.name, func(t *testing.T) {
			before := readDirFiles(t, env.Spire, currentGenerationLink)
			pids := servicePIDs(t, env.Spire)
			output := renewJSON(ctx, t, env.Spire, "--certificate", tc.name)
			if !slices.Equal(output.Renewed, []string{tc.name}) || !slices.Equal(output.Restarted, tc.wantRestarted) {
				t.Errorf("renewed %v, restarted %v", output.Renewed, output.Restarted)
			}
			var changed []string
			for name, after := range readDirFiles(t, env.Spire, currentGenerationLink) {
				if before[name] != after {
					changed = append(changed, name)
				}
			}
			slices.Sort(changed)
			if want := []string{".omen-manifest", tc.name + ".crt", tc.name + ".key", tc.name + ".sealed"}; !slices.Equal(changed, want) {
				t.Errorf("changed files = %v, want %v", changed, want)
			}
			if tc.wantRestarted == nil && !maps.Equal(pids, servicePIDs(t, env.Spire)) {
				t.Error("a service was restarted for a certificate that it does not read")
			}
			for _, e := range env.Endpoints()[:2] {
				if leaf := must.Get(env.Network.ServedCertificate(ctx, e.Address))(t); !leaf.Equal(must.Get(env.Spire.InstalledCertificate(e.Name))(t)) {
					t.Errorf("%s serves %x", e.Name, leaf.SerialNumber)
				}
			}
		})
	}
	before := snapshotInstallDirs(t, env.Spire)
	failureCase{wantCode: 2, wantStep: "--certificate", wantError: `no certificate "absent"`, wantHint: "[[certificate]]"}.checkResult(t,
		runAgent(ctx, t, env.Spire, "renew", "--certificate", "absent"))
	checkUnchanged(t, before, snapshotInstallDirs(t, env.Spire))
}

func servicePIDs(t *testing.T, h *testnet.Host) map[string]string {
	t.Helper()
	pids := map[string]string{}
	for _, name := range []string{"verifier", "registrar"} {
		pids[name] = string(must.Get(h.ReadFile("/run/omen-agent/" + name + ".pid"))(t))
	}
	return pids
}
