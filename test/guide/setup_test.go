// SPDX-License-Identifier: Apache-2.0

package guide

import (
	"context"
	"strings"
	"testing"
	"time"

	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/testnet"
)

// guideHosts maps the guide's host names to those of the test network.
var guideHosts = map[string]string{"bao": testnet.Spire, "node1": testnet.Auth}

// translateGuide replaces the guide's example domain, addresses, backup files and release with
// those of the test network.
func translateGuide(text, version string) string {
	return strings.NewReplacer(
		"bao.example.test", testnet.Spire+"."+testnet.Domain,
		"example.test", testnet.Domain,
		"192.0.2.2", testnet.SpireIP,
		"192.0.2.11", testnet.AuthIP,
		"v0.3.0", version,
	).Replace(text)
}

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
	server, err := network.AddHost(ctx, testnet.Spire, testnet.SpireIP)
	must.OK(t, err)
	// Without its own network namespace, omen would treat this host as local and would not use SSH.
	node, err := network.AddRemoteHost(ctx, testnet.Auth, testnet.AuthIP)
	must.OK(t, err)
	must.OK(t, network.StartLegacyOpenBao(ctx, server))
	operator, err := network.NewOperator(ctx)
	must.OK(t, err)
	must.OK(t, operator.SetUpSSH(ctx, node))
	_, err = network.InstallLegacyDeployment(ctx)
	must.OK(t, err)
	token, err = network.Bao.CreateLegacyToken(ctx)
	must.OK(t, err)
	for _, h := range network.Hosts() {
		must.OK(t, removeOmen(ctx, h))
		must.OK(t, h.InstallLegacyRenewal(ctx, token))
	}
	return ctx, network, token
}

// removeOmen removes the programs and the configuration that testnet installs.
func removeOmen(ctx context.Context, h *testnet.Host) error {
	_, err := h.MustRun(ctx, "rm", "-rf", "/usr/bin/omen", "/usr/bin/omen-agent", "/etc/omen-agent")
	return err
}
