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

// A testHost runs the stored hosts one at a time, by loading the files and TPM state of each.
type testHost struct {
	*testnet.Host
	baoCA []byte // CA of the test network's OpenBao listener
}

func newTestHost(ctx context.Context, t *testing.T, network *testnet.Network) *testHost {
	t.Helper()
	h := &testHost{Host: must.Get(network.AddHost(ctx, "machine", "10.10.2.80"))(t)}
	h.baoCA = must.Get(h.ReadFile(testnet.BaoCAFile))(t)
	for _, command := range []string{ // match the UIDs and GIDs of the stored files
		"usermod -u 64001 keylime", "groupmod -g 64001 keylime", "groupadd -g 64002 web", "useradd -u 64002 -g web web",
	} {
		argv := strings.Fields(command)
		must.Get(h.MustRun(ctx, argv[0], argv[1:]...))(t)
	}
	program := must.Get(os.Executable())(t)
	for name := range fakeServices {
		must.Get(h.MustRun(ctx, "install", "-m", "0755", program, "/usr/local/bin/"+name))(t)
	}
	return h
}

// storedPaths lists the paths at which a stored host may have files.
var storedPaths = []string{
	"/etc/omen-agent", "/etc/keylime", "/etc/omen-id", "/etc/omen-web", "/etc/omen-web-ca.pem", "/etc/omen-web-ca.json", "/etc/omen-chip",
	"/var/lib/omen-agent", "/var/lib/omen-metrics",
}

// loadStoredHost simulates a power failure, replaces the files and TPM state with those of a stored
// host, and starts the TPM. If eventLogFile is not empty, it replays that event log into the TPM.
func (h *testHost) loadStoredHost(ctx context.Context, t *testing.T, name, eventLogFile string) {
	t.Helper()
	h.powerOff(ctx, t)
	unpack(ctx, t, h.Host, "hosts/"+name, "/")
	must.OK(t, h.WriteFile(testnet.BaoCAFile, h.baoCA, 0o644))
	h.startTPM(ctx, t, name, eventLogFile)
}

// powerOff kills all processes, and deletes the files of the previous stored host.
func (h *testHost) powerOff(ctx context.Context, t *testing.T) {
	t.Helper()
	// Kill all processes except PID 1 until none are left. Use the shell's builtin, because kill
	// from procps 4.0.4 rejects -1.
	must.OK(t, wait.Poll(ctx, func(ctx context.Context) error {
		_, err := h.MustRun(ctx, "sh", "-c", "! kill -KILL -1")
		return err
	}))
	must.Get(h.MustRun(ctx, "sh", "-c", "rm -rf /run/* "+strings.Join(storedPaths, " ")))(t)
}

// startTPM starts a software TPM with the state that was stored with the host.
func (h *testHost) startTPM(ctx context.Context, t *testing.T, name, eventLogFile string) {
	t.Helper()
	must.OK(t, h.TPM.Stop())
	dir := must.Get(os.MkdirTemp("", name))(t)
	must.Get(h.MustRun(ctx, "cp", "-r", "/var/lib/swtpm/.", dir))(t)
	state := must.Get(tpmsim.OpenState(dir))(t)
	h.TPM = must.Get(state.Start(tpmsim.Options{Dir: filepath.Join(dir, "run")}))(t)
	must.Get(h.MustRun(ctx, "ln", "-sfn", filepath.Dir(h.TPM.Socket()), "/run/tpm"))(t)
	if eventLogFile != "" {
		must.OK(t, h.TPM.Replay(must.Get(h.ReadFile(eventLogFile))(t)))
	}
}

// unpack extracts an archive from stored/ into dir on the host.
func unpack(ctx context.Context, t *testing.T, h *testnet.Host, name, dir string) {
	t.Helper()
	archive := must.Get(filepath.Abs("stored/" + name + ".tar.xz"))(t)
	must.Get(h.MustRun(ctx, "tar", "-xJpf", archive, "--numeric-owner", "-C", dir))(t)
}

// runAgentJSON runs omen-agent with --output json, and returns the decoded object. It returns nil
// if the output is empty or is not an object.
func (h *testHost) runAgentJSON(ctx context.Context, t *testing.T, args ...string) map[string]any {
	t.Helper()
	result := must.Get(h.MustRunAgent(ctx, append([]string{"--output", "json"}, args...)...))(t)
	var output any
	if result.Stdout != "" {
		must.OK(t, json.Unmarshal([]byte(result.Stdout), &output))
	}
	object, _ := output.(map[string]any)
	return object
}

// wantRejected runs omen-agent, and checks that the server rejects it with the given rule.
func (h *testHost) wantRejected(ctx context.Context, t *testing.T, rule string, args ...string) {
	t.Helper()
	result := must.Get(h.RunAgent(ctx, args...))(t)
	if result.Code != 3 || !strings.Contains(result.Stderr, rule) {
		t.Fatalf("not refused as %s: %v", rule, result.ExitCodeError(h.Host, 3))
	}
}

// listFiles returns the metadata and checksums of all files below paths, in the format of
// expected.json.
func (h *testHost) listFiles(ctx context.Context, t *testing.T, paths ...string) []string {
	t.Helper()
	const script = `for p; do [ -e "$p" ] || [ -L "$p" ] || continue
find "$p" -printf '%p %y %m %U:%G %l\n'; find "$p" -type f -exec sha256sum {} +; done`
	result := must.Get(h.MustRun(ctx, "sh", append([]string{"-c", script, "sh"}, paths...)...))(t)
	return slices.Sorted(strings.Lines(strings.TrimSpace(result.Stdout) + "\n"))
}
