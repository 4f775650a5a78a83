// SPDX-License-Identifier: Apache-2.0

package e2e_test

import (
	"context"
	"strings"
	"testing"
	"time"

	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/testnet"
	"funlab.casa/omen/internal/testutil/wait"
)

// breakScriptPath is the path of an optional script. A program that was wrapped by wrapProgram runs
// the script on its next start.
const breakScriptPath = "/run/keylime/break"

// wrapProgram replaces a Keylime program with a shell wrapper. The wrapper runs the script written
// by breakNextStart, if there is one, and then executes the real program.
func (h *testHost) wrapProgram(ctx context.Context, t *testing.T, program string) {
	t.Helper()
	realPath := "/usr/local/lib/keylime/" + program
	must.Get(h.MustRun(ctx, "sh", "-ec", "mkdir -p /usr/local/lib/keylime && mv /usr/bin/"+program+" "+realPath))(t)
	script := "#!/bin/sh\nif [ -e " + breakScriptPath + " ]; then . " + breakScriptPath + "; fi\nexec " + realPath + " \"$@\"\n"
	must.OK(t, h.WriteFile("/usr/bin/"+program, []byte(script), 0o755))
}

// breakNextStart makes the wrapped program run a shell command before it starts. This applies only
// to the next start.
func (h *testHost) breakNextStart(t *testing.T, command string) {
	t.Helper()
	user := must.Get(h.User("keylime"))(t)
	must.OK(t, h.WriteFileAs(breakScriptPath, []byte("rm "+breakScriptPath+"\n"+command+"\n"), 0o600, user.UID, user.GID))
}

// snapshotPersistentFiles is like snapshotInstallDirs, but omits the PID files and everything else
// in /run/omen-agent. It also omits the saved copy of a rejected certificate set.
func snapshotPersistentFiles(t *testing.T, h *testnet.Host) fileSnapshot {
	t.Helper()
	all := snapshotInstallDirs(t, h)
	for name := range all {
		if strings.HasPrefix(name, "/run/omen-agent") || strings.Contains(name, "/refused-") || strings.HasSuffix(name, "/refused.json") {
			delete(all, name)
		}
	}
	return all
}

// checkRenewalRollsBack runs a renewal, and checks that it fails after the installation and rolls
// back.
func (h *testHost) checkRenewalRollsBack(ctx context.Context, t *testing.T, wantStep, wantError string) {
	t.Helper()
	result := runAgent(ctx, t, h.Host, "renew")
	failureCase{wantCode: 8, wantStep: wantStep, wantError: wantError}.checkResult(t, result)
	if !strings.Contains(result.Stderr, "(rolled back to the previous certificates)") {
		t.Errorf("the error does not mention the rollback:\n%s", result.Stderr)
	}
	if h.Exists(breakScriptPath) {
		t.Error("the service never ran the break script")
	}
	h.checkRejectedCertificatesSaved(ctx, t)
}

// checkRejectedCertificatesSaved checks that omen-agent saved the certificates of exactly one rejected
// certificate set, but none of its keys.
func (h *testHost) checkRejectedCertificatesSaved(ctx context.Context, t *testing.T) {
	t.Helper()
	listing := must.Get(h.MustRun(ctx, "sh", "-c", "ls -d /var/lib/omen-agent/keylime/refused-*; ls -A /var/lib/omen-agent/keylime/refused-*/"))(t).Stdout
	if strings.Count(listing, "refused-") != 1 || !strings.Contains(listing, h.service+".crt") {
		t.Errorf("unexpected saved files of the rejected set:\n%s", listing)
	}
	for line := range strings.Lines(listing) {
		if name := strings.TrimSpace(line); strings.HasSuffix(name, ".key") || strings.HasSuffix(name, ".sealed") {
			t.Errorf("a key of the rejected set was saved: %s", name)
		}
	}
}

// TestFailedFirstInstallRestoresOriginalFiles covers a first installation that takes over a
// manually populated directory and then fails. The service must present the original certificate
// again.
func TestFailedFirstInstallRestoresOriginalFiles(t *testing.T) {
	t.Parallel()
	ctx, env := sharedEnv(t)
	h := env.addHost(ctx, t, "hand", testnet.Agent)
	renew(ctx, t, h.Host, 0)
	h.convertToManualSetup(ctx, t)
	h.wrapProgram(ctx, t, "keylime_agent")
	leaf := h.servedCertificate(ctx, t)
	originals := fileSnapshot{}
	originals.addTree(t, h.Host, "/etc/keylime/certs")
	h.breakNextStart(t, "exit 1")
	h.checkRenewalRollsBack(ctx, t, "reload", "keylime_agent: service is not running")

	if got := currentGeneration(t, h.Host); got != "gen-000000" {
		t.Errorf("unexpected current generation %s", got)
	}
	for name, before := range originals {
		saved := fileSnapshot{}
		saved.addTree(t, h.Host, strings.Replace(name, "/etc/keylime/certs", "/var/lib/omen-agent/keylime/gen-000000", 1))
		for _, after := range saved {
			if name != "/etc/keylime/certs" && after != before {
				t.Errorf("%s was %s, generation 0 has %s", name, before, after)
			}
		}
	}
	if h.Exists("/etc/keylime/agent.conf.d/50-omen.conf") || !h.Exists("/etc/keylime/agent.conf.d/10-hand.conf") {
		t.Error("the original drop-ins were not restored")
	}
	wait.ForSuccess(t, 2*time.Minute, func(ctx context.Context) error {
		_, err := env.Network.ServedCertificate(ctx, h.address)
		return err
	})
	h.checkServes(ctx, t, leaf)
	renew(ctx, t, h.Host, 0)
	h.checkServesInstalled(ctx, t)
}
