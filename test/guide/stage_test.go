// SPDX-License-Identifier: Apache-2.0

package guide

import (
	"context"
	"os"
	"os/exec"
	"path/filepath"
	"testing"
	"time"

	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/testnet"
)

const pluginProgram = "openbao-plugin-auth-tpm"

// programs are what the reader of the page has downloaded or built.
var programs = []string{"omen-agent", "omen", pluginProgram}

// pageVersion is the release that the pages name. The test substitutes the version that was built.
const pageVersion = "v0.3.0"

// nextVersion is the agent's.
const nextVersion = "v0.3.1"

// openWorld makes the two hosts as the deployment by hand left them. Nothing of ours
// is on them. The token is the one in the script that renews.
func openWorld(t *testing.T) (_ context.Context, _ *testnet.World, token string) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), 9*time.Minute)
	w, err := testnet.New()
	must.OK(t, err)
	t.Cleanup(func() {
		if t.Failed() {
			t.Log(w.Logs(15))
		}
		cancel()
		must.OK(t, w.Close())
	})
	for _, at := range [][2]string{{testnet.Spire, testnet.SpireIP}, {testnet.Auth, testnet.AuthIP}} {
		h, err := w.AddHost(ctx, at[0], at[1])
		must.OK(t, err)
		must.OK(t, strip(ctx, h))
	}
	spire := w.Host(testnet.Spire)
	must.OK(t, w.StartSeedOpenBao(ctx, spire))
	_, err = w.LaySeed(ctx)
	must.OK(t, err)
	token, err = w.Bao.SeedToken(ctx)
	must.OK(t, err)
	for _, h := range w.Hosts() {
		must.OK(t, h.LayRenewal(ctx, token))
	}
	return ctx, w, token
}

// strip takes off the host what the world puts there for other tests.
func strip(ctx context.Context, h *testnet.Host) error {
	_, err := h.Must(ctx, "rm", "-r", "/usr/bin/omen-agent", "/etc/omen-agent")
	return err
}

// download puts the programs where the reader types.
func download(ctx context.Context, t *testing.T, w *testnet.World) {
	t.Helper()
	next := filepath.Join(t.TempDir(), "omen-agent")
	must.OK(t, build(ctx, next))
	for _, name := range programs {
		present, err := w.Tools.Program(name)
		must.OK(t, err)
		for _, h := range w.Hosts() {
			must.OK(t, copyTo(h, present, home+"/"+name))
		}
	}
	for _, h := range w.Hosts() {
		must.OK(t, copyTo(h, next, home+"/omen-agent-"+nextVersion))
	}
}

// build makes the next version of the agent.
func build(ctx context.Context, program string) error {
	flags := "-s -w -X main.version=" + nextVersion
	cmd := exec.CommandContext(ctx, "go", "build", "-trimpath", "-ldflags="+flags, "-o", program, "../../cmd/"+filepath.Base(program))
	cmd.Env = append(os.Environ(), "CGO_ENABLED=0")
	cmd.Stderr = os.Stderr
	return cmd.Run()
}

func copyTo(h *testnet.Host, from, to string) error {
	text, err := os.ReadFile(from)
	if err != nil {
		return err
	}
	return h.WriteFile(to, text, 0o755)
}
