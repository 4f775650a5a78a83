// SPDX-License-Identifier: Apache-2.0

//go:build long

package breakage

import (
	"errors"
	"regexp"
	"strings"
	"testing"

	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/testnet"
)

func (s *site) mustOnWeb(command string) { must.OK(s.t, s.failure(s.runOnWeb(command))) }

// wantRenewal checks that the host renews, and that omen status then exits with 0.
func (s *site) wantRenewal() {
	s.t.Helper()
	s.sh("omen ca --pem >current-roots.pem")
	must.OK(s.t, s.renew("current-roots.pem"))
	s.expect("omen status", 0)
}

// replaceCAs runs all stages of omen ca replace. It revokes the old certificates instead of waiting
// for them to expire.
func (s *site) replaceCAs() {
	s.t.Helper()
	revoke := regexp.MustCompile(`bao write \S+/revoke \S+`)
	for range 30 {
		result := s.run("omen ca replace")
		if command := revoke.FindString(result.Stdout + result.Stderr); command != "" {
			s.sh(command)
			continue
		}
		s.wantRenewal()
		if strings.Contains(result.Stdout, "CAs are replaced") {
			s.wantRenewal() // the host keeps an old root as long as its installed certificate needs it
			return
		}
	}
	s.t.Fatal("omen ca replace does not finish")
}

var trustRootCommand = regexp.MustCompile(`omen apply(?: --trust-root [0-9a-f]{64})+`)

// A running omen-agent tells OpenBao of the restore at its next check-in, without a renewal.
func TestRestoreThatUndoesQuarantineIsNoticed(t *testing.T) {
	s := newSite(t)
	s.sh("bao operator raft snapshot save nightly.snap")
	snapshot, err := s.world.Bao.Host.ReadFile(testnet.OperatorHome + "/nightly.snap")
	must.OK(t, err)
	daemon, err := s.web.StartDaemon(t.Context())
	must.OK(t, err)
	s.eventually(func() error { return s.failure(s.runOnWeb("omen-agent renew")) }) // the daemon may hold the lock
	s.mustOnWeb("omen-agent report")
	s.sh("omen quarantine web")
	s.restore(snapshot)

	s.eventually(func() error {
		if !strings.Contains(s.status().output, "has no record of the certificate") {
			s.awaitNextSecond()
			return errors.New("the restore is not noticed")
		}
		return nil
	})
	_, err = daemon.Terminate(t.Context())
	must.OK(t, err)
	s.expect("omen status", 10, "restored from an older snapshot", "Repeat any quarantines")
	s.expect("omen hosts --problems", 10, "restored from a backup")
	s.expect("omen plan", 10, "Repeat any quarantines", "omen-agent renew")
	s.expect("omen apply", 0, "Repeat any quarantines")
	s.expect("omen status", 0)
}

func TestRestoreBeforeCAReplacementNeedsFingerprint(t *testing.T) {
	s := newSite(t)
	snapshot := s.backUp()
	oldRoots := s.sh("omen ca --pem")
	s.replaceCAs()
	s.restore(snapshot)
	if refused := s.runOnWeb("omen-agent renew"); refused.Code == 0 || !strings.Contains(refused.Stderr, "omen status") {
		t.Fatalf("the host must refuse a certificate from the root that it has retired: %+v", refused)
	}

	said := s.expect("omen status", 10, "has retired the root", "Repeat any quarantines")
	s.expect("omen apply", 1, "restored from an older snapshot", "--trust-root")
	s.expect("omen apply web", 1, "--trust-root")
	s.expect("omen apply --trust-root "+strings.Repeat("0", 64), 2, "no root with the SHA-256", "omen ca")
	s.expect("omen apply --trust-root 1234", 2, "64 hex digits")
	s.mustOnWeb(s.sh("omen join-line nginx 2>/dev/null")) // a script that repeats the first join changes nothing
	if pinned := s.runOnWeb("cat /etc/omen-agent/joined/root.pem").Stdout; strings.Contains(pinned, oldRoots) {
		t.Fatal("the host trusts the old root again without its fingerprint")
	}

	s.sh(trustRootCommand.FindString(said))
	s.wantRenewal()
	s.expect("omen plan", 0, "nothing to do")
}

// An operator who does not trust the old root moves the fleet to new CAs instead.
func TestRestoreBeforeCAReplacementOfStolenRoot(t *testing.T) {
	s := newSite(t)
	snapshot := s.backUp()
	s.replaceCAs()
	s.restore(snapshot)
	s.runOnWeb("omen-agent report")
	s.sh("omen init --pki pki_new_int")
	s.expect("omen status", 10, "from which pki_int issues")
	// Keylime's clients keep their mount, so their root still has to be named.
	s.sh(trustRootCommand.FindString(s.expect("omen apply", 1, "Keylime Clients CA")))
	s.wantRenewal()
	if pinned := s.runOnWeb("cat /etc/omen-agent/joined/root.pem").Stdout; pinned != s.sh("omen ca --pem") {
		t.Errorf("the host trusts other roots than the new one:\n%s", pinned)
	}
}

// After a restore, the host's report in OpenBao is from the snapshot too. The host itself must then
// refuse the old root, which is in another join document than the one that it has now.
func TestHostRefusesRetiredRoot(t *testing.T) {
	s := newSite(t)
	snapshot := s.backUp()
	s.sh("omen init --pki second_int && omen apply")
	s.wantRenewal()
	s.expect("omen hosts --problems", 0)
	s.restore(snapshot)

	said := s.expect("omen apply web", 1, "which this host has retired")
	line := strings.TrimSpace(s.sh("omen join-line nginx 2>/dev/null"))
	wrong := s.runOnWeb(line + " --trust-root " + strings.Repeat("0", 64))
	if wrong.Code == 0 || !strings.Contains(wrong.Stderr, "omen ca") {
		t.Errorf("join with the fingerprint of no root: %+v", wrong)
	}
	flag := regexp.MustCompile(`--trust-root ([0-9a-f]{64})`).FindStringSubmatch(said)
	s.expect("omen ca --output json", 0, flag[1])
	s.sh("omen apply " + flag[0])
	s.wantRenewal()
}
