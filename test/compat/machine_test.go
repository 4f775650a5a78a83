// SPDX-License-Identifier: Apache-2.0

package compat_test

import (
	"context"
	"encoding/json"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/testnet"
	"funlab.casa/omen/internal/testutil/wait"
	"funlab.casa/omen/tpmsim"
)

// A testHost takes one stored host after the other: its disk and its TPM.
type testHost struct {
	*testnet.Host
	baoCA []byte // the CA of this world's OpenBao
}

func newTestHost(ctx context.Context, t *testing.T, network *testnet.World) *testHost {
	t.Helper()
	m := &testHost{Host: must.Get(network.AddHost(ctx, "machine", "10.10.2.80"))(t)}
	m.baoCA = must.Get(m.ReadFile(testnet.BaoCAFile))(t)
	for _, command := range []string{ // as the stored files have the owners
		"usermod -u 64001 keylime", "groupmod -g 64001 keylime", "groupadd -g 64002 web", "useradd -u 64002 -g web web",
	} {
		argv := strings.Fields(command)
		must.Get(m.Must(ctx, argv[0], argv[1:]...))(t)
	}
	program := must.Get(os.Executable())(t)
	for name := range fakeServices {
		must.Get(m.Must(ctx, "install", "-m", "0755", program, "/usr/local/bin/"+name))(t)
	}
	return m
}

// storedPaths is where a stored host may have files.
var storedPaths = []string{
	"/etc/omen-agent", "/etc/keylime", "/etc/omen-id", "/etc/omen-web", "/etc/omen-web-ca.pem", "/etc/omen-web-ca.json", "/etc/omen-chip",
	"/var/lib/omen-agent", "/var/lib/omen-metrics",
}

// loadStoredHost cuts the power, changes disk and TPM, and boots; the TPM measures what the
// event log says, if one is named.
func (m *testHost) loadStoredHost(ctx context.Context, t *testing.T, name, eventLogFile string) {
	t.Helper()
	m.powerOff(ctx, t)
	unpack(ctx, t, m.Host, "hosts/"+name, "/")
	must.OK(t, m.WriteFile(testnet.BaoCAFile, m.baoCA, 0o644))
	m.startTPM(ctx, t, name, eventLogFile)
}

// powerOff ends everything that runs, and leaves nothing of the host before.
func (m *testHost) powerOff(ctx context.Context, t *testing.T) {
	t.Helper()
	// Kill all but process 1, until none is left. Only the shell's kill works: procps 4.0.4 rejects -1.
	must.OK(t, wait.Poll(ctx, func(ctx context.Context) error {
		_, err := m.Must(ctx, "sh", "-c", "! kill -KILL -1")
		return err
	}))
	must.Get(m.Must(ctx, "sh", "-c", "rm -rf /run/* "+strings.Join(storedPaths, " ")))(t)
}

// startTPM switches on the TPM that is stored with a host.
func (m *testHost) startTPM(ctx context.Context, t *testing.T, name, eventLogFile string) {
	t.Helper()
	must.OK(t, m.TPM.Stop())
	dir := must.Get(os.MkdirTemp("", name))(t)
	must.Get(m.Must(ctx, "cp", "-r", "/var/lib/swtpm/.", dir))(t)
	state := must.Get(tpmsim.OpenState(dir))(t)
	m.TPM = must.Get(state.Start(tpmsim.Options{Dir: filepath.Join(dir, "run")}))(t)
	must.Get(m.Must(ctx, "ln", "-sfn", filepath.Dir(m.TPM.Socket()), "/run/tpm"))(t)
	if eventLogFile != "" {
		must.OK(t, m.TPM.Replay(must.Get(m.ReadFile(eventLogFile))(t)))
	}
}

// unpack unpacks an archive of stored/ into a folder that the host sees.
func unpack(ctx context.Context, t *testing.T, h *testnet.Host, name, dir string) {
	t.Helper()
	archive := must.Get(filepath.Abs("stored/" + name + ".tar.xz"))(t)
	must.Get(h.Must(ctx, "tar", "-xJpf", archive, "--numeric-owner", "-C", dir))(t)
}

// runAgentJSON runs omen-agent as a script does, and returns its answer.
func (m *testHost) runAgentJSON(ctx context.Context, t *testing.T, args ...string) map[string]any {
	t.Helper()
	result := must.Get(m.MustRunAgent(ctx, append([]string{"--output", "json"}, args...)...))(t)
	var output any
	if result.Stdout != "" {
		must.OK(t, json.Unmarshal([]byte(result.Stdout), &output))
	}
	object, _ := output.(map[string]any)
	return object
}

// wantRejected wants the server to refuse a command by a rule.
func (m *testHost) wantRejected(ctx context.Context, t *testing.T, rule string, args ...string) {
	t.Helper()
	result := must.Get(m.RunAgent(ctx, args...))(t)
	if result.Code != 3 || !strings.Contains(result.Stderr, rule) {
		t.Fatalf("not refused as %s: %v", rule, result.Unexpected(m.Host, 3))
	}
}

// listFiles lists all below some paths as expected.json has it.
func (m *testHost) listFiles(ctx context.Context, t *testing.T, paths ...string) []string {
	t.Helper()
	const script = `for p; do [ -e "$p" ] || [ -L "$p" ] || continue
find "$p" -printf '%p %y %m %U:%G %l\n'; find "$p" -type f -exec sha256sum {} +; done`
	result := must.Get(m.Must(ctx, "sh", append([]string{"-c", script, "sh"}, paths...)...))(t)
	return slices.Sorted(strings.Lines(strings.TrimSpace(result.Stdout) + "\n"))
}
