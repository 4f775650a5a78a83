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

// downloadedPrograms lists the binaries that the guide expects the operator to have downloaded or
// built.
var downloadedPrograms = []string{"omen-agent", "omen", pluginProgram}

// docVersion is the release that the documents name. The test replaces it with the version that was
// built.
const docVersion = "v0.3.0"

// nextVersion is the version of omen-agent that the documented upgrade installs.
const nextVersion = "v0.3.1"

// startLegacyNetwork starts the two hosts with the legacy deployment and without Omen. It also
// returns the token that the legacy renewal script contains.
func startLegacyNetwork(t *testing.T) (_ context.Context, _ *testnet.Network, token string) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), 30*time.Minute)
	network, err := testnet.New()
	must.OK(t, err)
	t.Cleanup(func() {
		if t.Failed() {
			t.Log(network.TailLogs(15))
		}
		cancel()
		must.OK(t, network.Close())
	})
	for _, nameAndIP := range [][2]string{{testnet.Spire, testnet.SpireIP}, {testnet.Auth, testnet.AuthIP}} {
		h, err := network.AddHost(ctx, nameAndIP[0], nameAndIP[1])
		must.OK(t, err)
		must.OK(t, removeAgent(ctx, h))
	}
	spire := network.Host(testnet.Spire)
	must.OK(t, network.StartLegacyOpenBao(ctx, spire))
	_, err = network.InstallLegacyDeployment(ctx)
	must.OK(t, err)
	token, err = network.Bao.CreateLegacyToken(ctx)
	must.OK(t, err)
	for _, h := range network.Hosts() {
		must.OK(t, h.InstallLegacyRenewal(ctx, token))
	}
	return ctx, network, token
}

// removeAgent removes the omen-agent binary and configuration that testnet installs on every host.
func removeAgent(ctx context.Context, h *testnet.Host) error {
	_, err := h.MustRun(ctx, "rm", "-r", "/usr/bin/omen-agent", "/etc/omen-agent")
	return err
}

// copyPrograms copies the binaries, and the next version of omen-agent, to the home directory on
// each host.
func copyPrograms(ctx context.Context, t *testing.T, network *testnet.Network) {
	t.Helper()
	next := filepath.Join(t.TempDir(), "omen-agent")
	must.OK(t, buildNextVersion(ctx, next))
	for _, name := range downloadedPrograms {
		binary, err := network.Tools.Program(name)
		must.OK(t, err)
		for _, h := range network.Hosts() {
			must.OK(t, copyTo(h, binary, homeDir+"/"+name))
		}
	}
	for _, h := range network.Hosts() {
		must.OK(t, copyTo(h, next, homeDir+"/omen-agent-"+nextVersion))
	}
}

// buildNextVersion builds omen-agent with the version nextVersion.
func buildNextVersion(ctx context.Context, program string) error {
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
