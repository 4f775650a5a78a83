// SPDX-License-Identifier: Apache-2.0

package main

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"path"

	"funlab.casa/omen/internal/install/generation"
	"funlab.casa/omen/internal/testutil/testnet"
	"funlab.casa/omen/internal/tpm"
	"funlab.casa/omen/tpmsim"
)

// countTPMCommands calls run and returns the number of commands that reached the host's TPM. To
// count them, it temporarily points agent.toml at a proxy in front of the TPM's socket.
func countTPMCommands(ctx context.Context, h *testnet.Host, run func() error) (float64, error) {
	config, err := h.ReadFile(testnet.AgentConfig)
	if err != nil {
		return 0, err
	}
	counter := tpmsim.NewCounter(nil)
	socket := h.TPM.Socket() + ".proxy"
	stop, err := h.TPM.Proxy(ctx, socket, func(command []byte) []byte {
		counter.Count(tpm.CommandName(command))
		return nil
	})
	if err != nil {
		return 0, err
	}
	defer stop()
	proxiedConfig := bytes.Replace(config, []byte(h.TPMDevice()), []byte("unix:"+socket), 1)
	if err := h.WriteFile(testnet.AgentConfig, proxiedConfig, 0o644); err != nil {
		return 0, err
	}
	if err := run(); err != nil {
		return 0, err
	}
	if counter.Total() == 0 {
		return 0, fmt.Errorf("%s: no TPM command passed the proxy", h.Name)
	}
	return float64(counter.Total()), h.WriteFile(testnet.AgentConfig, config, 0o644)
}

// measureSealedKeys counts the TPM commands of a renewal and of unsealing at boot. The host must
// already have renewed its n certificates with default settings.
func measureSealedKeys(ctx context.Context, metrics map[string]float64, h *testnet.Host, n int) (err error) {
	metrics[fmt.Sprintf("tpm_commands_renewal_default_%d", n)], err = countTPMCommands(ctx, h, func() error {
		return renewAll(ctx, h, n)
	})
	if err != nil {
		return err
	}
	metrics[fmt.Sprintf("tpm_commands_unseal_default_%d", n)], err = countTPMCommands(ctx, h, func() error {
		return simulateBootUnseal(ctx, h, n)
	})
	return err
}

// renewAll renews the host's certificates, and fails unless exactly n were renewed.
func renewAll(ctx context.Context, h *testnet.Host, n int) error {
	outcome, err := renew(ctx, h)
	if err != nil {
		return err
	}
	if len(outcome.Renewed) != n {
		return fmt.Errorf("%s: renewed %v, want %d certificates", h.Name, outcome.Renewed, n)
	}
	return nil
}

// simulateBootUnseal removes the unsealed keys as a reboot would, runs the command of
// omen-agent-unseal.service, and checks that it unsealed n keys.
func simulateBootUnseal(ctx context.Context, h *testnet.Host, n int) error {
	if _, err := h.MustRun(ctx, "rm", "-r", path.Join(generation.RunDir, "keylime")); err != nil {
		return err
	}
	r, err := h.MustRunAgent(ctx, "--output", "json", "unseal")
	if err != nil {
		return err
	}
	var output struct{ Unsealed []string }
	if err := json.Unmarshal([]byte(r.Stdout), &output); err != nil {
		return fmt.Errorf("parse the output of omen-agent unseal: %w", err)
	}
	if len(output.Unsealed) != n {
		return fmt.Errorf("%s: unsealed %v, want %d keys", h.Name, output.Unsealed, n)
	}
	return nil
}
