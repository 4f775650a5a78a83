// SPDX-License-Identifier: Apache-2.0

//go:build long

package e2e_test

import (
	"context"
	"debug/buildinfo"
	"fmt"
	"path/filepath"
	"runtime/debug"
	"slices"
	"strings"
	"sync"
	"testing"

	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/svidclient"
	"funlab.casa/omen/internal/testutil/testnet"
)

// TestDaemonAndPluginHaveNoDataRaces runs the programs in bin/race. The daemon reloads its
// configuration and renews, while it serves metrics and a workload. Meanwhile, other hosts log in
// and an administrator reads and writes the plugin's records.
func TestDaemonAndPluginHaveNoDataRaces(t *testing.T) {
	ctx, env := envWithRaceDetector(t)
	h := env.addMeshHost(ctx, t)
	config := h.AgentTOML(h.certificates) + meshTOML + fmt.Sprintf("[metrics]\nlisten = %q\n", metricsListen)
	must.OK(t, h.WriteFile(testnet.AgentConfig, []byte(config), 0o644))
	d := startDaemon(ctx, t, h.Host)
	waitForLog(ctx, t, h.Host, "msg=renewed host=mesh")
	waitForLog(ctx, t, h.Host, `msg="workload API is listening"`)

	admin := must.Get(env.Network.Bao.AdminClient(ctx))(t)
	stop := repeatConcurrently(t, map[string]func() (any, error){
		"scrape":    func() (any, error) { return h.MustRun(ctx, "curl", "--fail", "http://"+metricsListen+"/metrics") },
		"workload":  func() (any, error) { return h.workloadCommand(ctx, "keylime", svidclient.ModeFetch).Output() },
		"auth":      func() (any, error) { return env.Auth.MustRunAgent(ctx, "report") },
		"spire":     func() (any, error) { return env.Spire.MustRunAgent(ctx, "report") },
		"read host": func() (any, error) { return admin.Logical().ReadWithContext(ctx, "auth/tpm/host/mesh") },
		"write role": func() (any, error) {
			return env.Network.Bao.Write(ctx, "auth/tpm/role/"+testnet.AgentRole, map[string]any{})
		},
	})
	defer stop()
	for round := 1; round <= 3; round++ {
		// The daemon renews a certificate whose names have changed.
		changed := strings.Replace(config, meshID, fmt.Sprintf("%s/%d", meshID, round), 1)
		must.OK(t, h.WriteFile(testnet.AgentConfig, []byte(changed), 0o644))
		d.signal(ctx, t, "HUP")
		waitForLog(ctx, t, h.Host, fmt.Sprintf("generation=%d", round+1))
	}
	stop()

	code := d.terminate(ctx, t)
	if log := string(must.Get(h.ReadFile(daemonLog))(t)); code != 0 || strings.Contains(log, "DATA RACE") {
		t.Errorf("the daemon exited with code %d:\n%s", code, log)
	}
	// A missing report means nothing unless OpenBao has passed the report's path to the plugin.
	const printReports = `grep -qF "log_path=$0" /proc/$(pgrep -n ^openbao-plugin)/environ && find "${0%/*}" -path "$0.*" -exec cat {} +`
	if reports := must.Get(env.Spire.MustRun(ctx, "sh", "-c", printReports, testnet.PluginRaceLog))(t).Stdout; reports != "" {
		t.Errorf("the plugin has reported:\n%s", reports)
	}
}

// envWithRaceDetector replaces the shared environment until the test ends.
func envWithRaceDetector(t *testing.T) (context.Context, *testEnv) {
	t.Helper()
	bin := filepath.Join(must.Get(testnet.FindTools())(t).Bin, "race")
	for _, program := range []string{"omen-agent", testnet.PluginName} {
		info, err := buildinfo.ReadFile(filepath.Join(bin, program))
		if err != nil || !slices.Contains(info.Settings, debug.BuildSetting{Key: "-race", Value: "true"}) {
			t.Fatalf("%s has no %s with the race detector (%v): run make test-long", bin, program, err)
		}
	}
	t.Setenv("OMEN_BIN", bin)
	must.OK(t, sharedEnvCache.close())
	t.Cleanup(func() { must.OK(t, sharedEnvCache.close()) })
	return sharedEnv(t)
}

// repeatConcurrently repeats each action until stop is called. Each action must succeed at least once.
// It may fail at other times, because a reload closes the daemon's listeners.
func repeatConcurrently(t *testing.T, actions map[string]func() (any, error)) (stop func()) {
	const maxAttempts = 500
	running, cancel := context.WithCancel(t.Context())
	var group sync.WaitGroup
	for name, action := range actions {
		group.Go(func() {
			var err error
			succeeded := false
			for range maxAttempts {
				_, err = action()
				if err != nil && strings.Contains(err.Error(), "exited with code 66") { // the race detector's exit code
					t.Errorf("%s: %v", name, err)
					return
				}
				succeeded = succeeded || err == nil
				if succeeded && running.Err() != nil {
					return
				}
			}
			if !succeeded {
				t.Errorf("%s never succeeded: %v", name, err)
			}
		})
	}
	return func() {
		cancel()
		group.Wait()
	}
}
