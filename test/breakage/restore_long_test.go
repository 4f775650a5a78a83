// SPDX-License-Identifier: Apache-2.0

//go:build long

package breakage

import (
	"context"
	"errors"
	"regexp"
	"strings"
	"testing"

	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/testnet"
	"funlab.casa/omen/internal/testutil/wait"
)

func (e *testEnv) mustRunOnWeb(command string) { must.OK(e.t, e.exitError(e.runOnWeb(command))) }

// replaceCAs runs all stages of "omen ca replace". It revokes the old certificates instead of
// waiting for them to expire.
func (e *testEnv) replaceCAs() {
	e.t.Helper()
	lastToExpire := regexp.MustCompile(`serial number (\S+) in (\w+)`)
	for range 30 {
		result := e.run("omen ca replace")
		if match := lastToExpire.FindStringSubmatch(result.Stdout); match != nil {
			e.mustRun("bao write " + match[2] + "/revoke serial_number=" + match[1])
			continue
		}
		e.wantRenewal()
		if strings.Contains(result.Stdout, "CAs are replaced") {
			// Renew again, because the host keeps an old root for as long as its installed
			// certificate needs it.
			e.wantRenewal()
			return
		}
	}
	e.t.Fatal("omen ca replace does not finish")
}

var trustRootCommandPattern = regexp.MustCompile(`omen apply(?: --trust-root [0-9a-f]{64})+`)

// The restore of an old snapshot must be detected at the daemon's next check-in, even if no renewal
// is due.
func TestSnapshotRestoreIsDetected(t *testing.T) {
	e := newTestEnv(t)
	e.mustRun("bao operator raft snapshot save nightly.snap")
	snapshot, err := e.network.Bao.Host.ReadFile(testnet.OperatorHome + "/nightly.snap")
	must.OK(t, err)
	e.mustRunOnWeb("omen-agent renew")
	e.mustRunOnWeb("omen-agent report")
	e.mustRun("omen quarantine web")
	e.restoreSnapshot(snapshot)

	// Start the daemon only now. Its first check-in comes at a random time within two minutes, and
	// the next comes only after the test's deadline.
	daemon, err := e.web.StartDaemon(t.Context())
	must.OK(t, err)
	wait.ForSuccess(e.t, waitTimeout, func(context.Context) error {
		if !strings.Contains(e.status().output, "has no record of the certificate") {
			e.waitForNextSecond()
			return errors.New("the restore is not noticed")
		}
		return nil
	})
	_, err = daemon.Terminate(t.Context())
	must.OK(t, err)
	e.expect("omen status", 10, "restored from an older snapshot", "Repeat any quarantines")
	e.expect("omen hosts --problems", 10, "restored from a backup")
	e.expect("omen plan", 10, "Repeat any quarantines", "renew nginx", "over SSH")
	e.expect("omen apply", 0, "Repeat any quarantines")
	e.expect("omen status", 0)
}

func TestRestoredRootRequiresFingerprint(t *testing.T) {
	e := newTestEnv(t)
	snapshot := e.takeSnapshot()
	oldRoots := e.mustRun("omen ca --pem")
	e.replaceCAs()
	e.restoreSnapshot(snapshot)
	if refused := e.runOnWeb("omen-agent renew"); refused.Code == 0 || !strings.Contains(refused.Stderr, "omen status") {
		t.Fatalf("the host must refuse a certificate from the root that it has retired: %+v", refused)
	}

	output := e.expect("omen status", 10, "has retired the root", "Repeat any quarantines")
	e.expect("omen apply", 1, "restored from an older snapshot", "--trust-root")
	e.expect("omen apply web", 1, "--trust-root")
	e.expect("omen apply --trust-root "+strings.Repeat("0", 64), 2, "no root with the SHA-256", "omen ca")
	e.expect("omen apply --trust-root 1234", 2, "64 hex digits")
	// Repeating the original join must not make the host trust the old root again.
	e.mustRunOnWeb(e.mustRun("omen join-command nginx 2>/dev/null"))
	if pinned := e.runOnWeb("cat /etc/omen-agent/joined/root.pem").Stdout; strings.Contains(pinned, oldRoots) {
		t.Fatal("the host trusts the old root again without its fingerprint")
	}

	e.mustRun(trustRootCommandPattern.FindString(output))
	e.wantRenewal()
	e.expect("omen plan", 0, "nothing to do")
}

// TestRestoredRootCanBeReplaced checks that an operator who does not trust the restored root
// can move the fleet to new CAs instead.
func TestRestoredRootCanBeReplaced(t *testing.T) {
	e := newTestEnv(t)
	snapshot := e.takeSnapshot()
	e.replaceCAs()
	e.restoreSnapshot(snapshot)
	e.runOnWeb("omen-agent report")
	e.expect("omen init --pki pki_new_int", 0, "moves every host from pki_int to pki_new_int")
	e.expect("omen status", 10, "under which pki_int issues certificates")
	// Keylime's clients still use the restored PKI mount, so the operator must pass that mount's
	// root to --trust-root.
	e.mustRun(trustRootCommandPattern.FindString(e.expect("omen apply", 1, "Keylime Clients CA")))
	e.wantRenewal()
	if pinned := e.runOnWeb("cat /etc/omen-agent/joined/root.pem").Stdout; pinned != e.mustRun("omen ca --pem") {
		t.Errorf("the host trusts other roots than the new one:\n%s", pinned)
	}
}

// After a restore, the host's report in OpenBao is as old as the snapshot, so omen cannot know
// which roots the host has retired. The host itself must reject the old root, which belongs to an
// earlier join document.
func TestHostRejectsRetiredRoot(t *testing.T) {
	e := newTestEnv(t)
	snapshot := e.takeSnapshot()
	e.mustRun("omen init --pki second_int && omen apply")
	e.wantRenewal()
	e.expect("omen hosts --problems", 0)
	e.restoreSnapshot(snapshot)

	output := e.expect("omen apply web", 1, "which this host has retired")
	joinCommand := strings.TrimSpace(e.mustRun("omen join-command nginx 2>/dev/null"))
	wrong := e.runOnWeb(joinCommand + " --trust-root " + strings.Repeat("0", 64))
	if wrong.Code == 0 || !strings.Contains(wrong.Stderr, "omen ca") {
		t.Errorf("join with an unknown fingerprint: %+v", wrong)
	}
	flag := regexp.MustCompile(`--trust-root ([0-9a-f]{64})`).FindStringSubmatch(output)
	e.expect("omen ca --output json", 0, flag[1])
	e.mustRun("omen apply " + flag[0])
	e.wantRenewal()
}
