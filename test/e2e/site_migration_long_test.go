// SPDX-License-Identifier: Apache-2.0

//go:build long

package e2e_test

import (
	"bytes"
	"context"
	"maps"
	"slices"
	"strings"
	"testing"

	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/scenarios"
	"funlab.casa/omen/internal/testutil/testnet"
)

// TestMigrationFromLegacyDeployment checks that omen-agent takes over a manually configured Keylime
// and ends up with working mTLS. The legacy deployment has hand-edited configuration files with
// backups next to them, a ca.crt without the root CA, keys owned by root, a verifier and a
// registrar that were started manually as root, and an agent with mTLS disabled.
func TestMigrationFromLegacyDeployment(t *testing.T) {
	ctx, s := exclusiveEnv(t)
	runStep(ctx, t, s, scenarios.Step{Name: "two hosts", Run: scenarios.StartHosts})
	runStep(ctx, t, s, scenarios.Step{Name: "OpenBao", Run: scenarios.StartOpenBao})
	legacy := must.Get(s.Network.InstallLegacyDeployment(ctx))(t)
	must.OK(t, s.Spire.WriteAgentConfig(testnet.LegacyCertificates(testnet.SpireCertificates())))
	must.OK(t, s.Auth.WriteAgentConfig(testnet.LegacyCertificates(testnet.AuthCertificates())))
	runStep(ctx, t, s, scenarios.Step{Name: "enrolment", Run: scenarios.EnrolHosts})

	t.Run("spire", func(t *testing.T) {
		checkMigration(ctx, t, s, s.Spire, map[string]*testnet.Process{"verifier": legacy.Verifier, "registrar": legacy.Registrar})
	})
	t.Run("auth", func(t *testing.T) {
		checkMigration(ctx, t, s, s.Auth, map[string]*testnet.Process{"agent": legacy.Agent})
	})
	for _, step := range []scenarios.Step{
		{Name: "tenant", Run: scenarios.QueryAsTenant}, {Name: "verifier to agent", Run: scenarios.QueryAgent},
		{Name: "agent's certificate", Run: scenarios.CheckServerCertRejected}, {Name: "second renewal", Run: scenarios.RenewAgain},
	} {
		runStep(ctx, t, s, step)
	}
	for _, h := range s.Network.Hosts() {
		if result := runAgent(ctx, t, h, "verify"); result.Code != 0 {
			t.Error(result.ExitCodeError(h, 0))
		}
	}
}

// exclusiveEnv returns an empty environment that only the calling test uses. It closes the shared
// environment first, because only one can exist at a time.
func exclusiveEnv(t *testing.T) (context.Context, *scenarios.Env) {
	t.Helper()
	if err := sharedEnvCache.close(); err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithTimeout(t.Context(), testTimeout)
	s := &scenarios.Env{}
	t.Cleanup(func() {
		if t.Failed() {
			t.Log(recentLogs(s))
		}
		cancel()
		if err := s.Close(); err != nil {
			t.Error(err)
		}
	})
	return ctx, s
}

// checkMigration runs the first renewal on h. It checks that omen-agent saved the original files,
// added only drop-ins to the configuration, and restarted the services with the new certificates.
func checkMigration(ctx context.Context, t *testing.T, s *scenarios.Env, h *testnet.Host, services map[string]*testnet.Process) {
	t.Helper()
	originals := readDirFiles(t, h, testnet.CertsDir)
	config := snapshotKeylimeConfig(t, h)
	logsBefore := readServiceLogs(t, h, services)
	renew(ctx, t, h, 0)

	if target := must.Get(h.Readlink(testnet.CertsDir))(t); target != "/etc/ssl/omen/keylime" {
		t.Errorf("%s points to %s", testnet.CertsDir, target)
	}
	if got := currentGeneration(t, h); got != "gen-000001" {
		t.Errorf("unexpected current generation %s", got)
	}
	checkGenerationZero(t, h, originals)
	checkOnlyDropInsAdded(t, config, snapshotKeylimeConfig(t, h))
	for name, process := range services {
		select {
		case <-process.Done():
		default:
			t.Errorf("the legacy %s process is still running", name)
		}
		after := must.Get(h.ReadFile("/var/log/keylime-" + name + ".log"))(t)
		if !bytes.HasPrefix(after, logsBefore[name]) || len(after) == len(logsBefore[name]) {
			t.Errorf("the log of %s was %d bytes, is %d bytes, and was not appended to", name, len(logsBefore[name]), len(after))
		}
		checkSingleSession(ctx, t, h, name)
	}
	for _, e := range s.Endpoints() {
		if e.Host != h {
			continue
		}
		if leaf := must.Get(s.Network.ServedCertificate(ctx, e.Address))(t); !leaf.Equal(must.Get(h.InstalledCertificate(e.Name))(t)) {
			t.Errorf("%s serves %x", e.Address, leaf.SerialNumber)
		}
	}
}

// checkGenerationZero checks that generation 0 is a byte-for-byte copy of the original files.
func checkGenerationZero(t *testing.T, h *testnet.Host, originals map[string]string) {
	t.Helper()
	const dir = "/var/lib/omen-agent/keylime/gen-000000"
	savedFiles := map[string]string{}
	for _, entry := range must.Get(h.ReadDir(dir))(t) {
		if entry.Name() == ".omen-manifest" { // added by omen-agent
			continue
		}
		savedFiles[entry.Name()] = string(must.Get(h.ReadFile(dir + "/" + entry.Name()))(t))
	}
	if !maps.Equal(originals, savedFiles) {
		t.Errorf("generation 0 differs from the original files: %v and %v", slices.Sorted(maps.Keys(savedFiles)), slices.Sorted(maps.Keys(originals)))
	}
}

// snapshotKeylimeConfig returns a snapshot of /etc/keylime without the certificates and without
// omen-agent's backups.
func snapshotKeylimeConfig(t *testing.T, h *testnet.Host) fileSnapshot {
	t.Helper()
	all := fileSnapshot{}
	all.addTree(t, h, "/etc/keylime")
	maps.DeleteFunc(all, func(name, _ string) bool {
		isBackup := strings.HasSuffix(name, ".conf.omen") // backup for rollback, which Keylime ignores
		return name == "/etc/keylime" || strings.HasPrefix(name, testnet.CertsDir) || isBackup
	})
	return all
}

// checkOnlyDropInsAdded checks that Keylime's configuration files and the operator's backups are
// unchanged, and that the only new files are omen-agent's drop-ins.
func checkOnlyDropInsAdded(t *testing.T, before, after fileSnapshot) {
	t.Helper()
	backups := 0
	for name := range before {
		if strings.Contains(name, ".backup-") {
			backups++
		}
	}
	if backups == 0 {
		t.Error("the legacy deployment has no backup files, so this check proves nothing")
	}
	maps.DeleteFunc(after, func(name, _ string) bool {
		_, existed := before[name]
		return !existed && (strings.HasSuffix(name, ".conf.d/50-omen.conf") || strings.HasSuffix(name, ".conf.d"))
	})
	checkUnchanged(t, before, after)
}

func readServiceLogs(t *testing.T, h *testnet.Host, services map[string]*testnet.Process) map[string][]byte {
	t.Helper()
	logs := map[string][]byte{}
	for name := range services {
		logs[name] = must.Get(h.ReadFile("/var/log/keylime-" + name + ".log"))(t)
		if len(logs[name]) == 0 {
			t.Errorf("the log of %s is empty, so the append check proves nothing", name)
		}
	}
	return logs
}

// checkSingleSession checks that all processes of a service belong to the session that omen-agent
// started. A process from an older session could still serve the old certificate.
func checkSingleSession(ctx context.Context, t *testing.T, h *testnet.Host, name string) {
	t.Helper()
	leader := strings.TrimSpace(string(must.Get(h.ReadFile("/run/omen-agent/" + name + ".pid"))(t)))
	result := must.Get(h.MustRun(ctx, "pgrep", "--full", "/usr/bin/keylime_"+name+"|bin/keylime_"+name))(t)
	for pid := range strings.FieldsSeq(result.Stdout) {
		session := must.Get(h.Run(ctx, "ps", "-o", "sid=", "-p", pid))(t)
		if got := strings.TrimSpace(session.Stdout); session.Code == 0 && got != leader {
			t.Errorf("process %s of %s is in session %s, not %s", pid, name, got, leader)
		}
	}
}
