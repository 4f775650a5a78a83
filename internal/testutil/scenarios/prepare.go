// SPDX-License-Identifier: Apache-2.0

package scenarios

import (
	"context"
	"fmt"

	"funlab.casa/omen/internal/testutil/testnet"
)

// StartHosts creates the test network and starts the hosts spire and auth.
func StartHosts(ctx context.Context, env *Env) (summary string, err error) {
	if env.Network, err = testnet.New(); err != nil {
		return "", err
	}
	if env.Spire, err = env.Network.AddHost(ctx, testnet.Spire, testnet.SpireIP); err != nil {
		return "", err
	}
	if env.Auth, err = env.Network.AddHost(ctx, testnet.Auth, testnet.AuthIP); err != nil {
		return "", err
	}
	return fmt.Sprintf("spire is %s, auth is %s: both use real paths and ports in private namespaces", env.Spire.IP, env.Auth.IP), nil
}

// StartOpenBao starts OpenBao on host spire, with PKI roles for both hosts.
func StartOpenBao(ctx context.Context, env *Env) (string, error) {
	if err := env.Network.StartOpenBao(ctx, env.Spire, testnet.DefaultHostNames()); err != nil {
		return "", err
	}
	return testnet.BaoAddress + ": raft, static seal, plugin pinned by SHA-256, a PKI role for each host and usage", nil
}

// InstallKeylime installs Keylime's files and omen-agent's configuration on both hosts. It does not
// start Keylime.
func InstallKeylime(ctx context.Context, env *Env) (string, error) {
	if err := env.Network.InstallKeylime(ctx, env.Spire, testnet.Verifier, testnet.Registrar, testnet.Tenant); err != nil {
		return "", err
	}
	if err := env.Network.InstallKeylime(ctx, env.Auth, testnet.Agent); err != nil {
		return "", err
	}
	if err := env.Spire.WriteAgentConfig(testnet.SpireCertificates()); err != nil {
		return "", err
	}
	if err := env.Auth.WriteAgentConfig(testnet.AuthCertificates()); err != nil {
		return "", err
	}
	for _, h := range []*testnet.Host{env.Spire, env.Auth} {
		if h.Exists(testnet.CertsDir) {
			return "", fmt.Errorf("%s has a %s already", h.Name, testnet.CertsDir)
		}
	}
	return "stock configuration but for the addresses; user keylime; " + testnet.CertsDir + " is not there", nil
}

// EnrolHosts adds both hosts to the allow-list, each with its current PCR values.
func EnrolHosts(ctx context.Context, env *Env) (summary string, err error) {
	for _, h := range []*testnet.Host{env.Spire, env.Auth} {
		id, err := h.ReadIdentity(ctx)
		if err != nil {
			return "", err
		}
		id.Unmeasured = "" // record the PCRs even though they are still all zero
		if err := env.Network.Bao.Enrol(ctx, h.Name, id); err != nil {
			return "", err
		}
		summary += fmt.Sprintf("%s is %.19s…, ", h.Name, id.TPMID)
	}
	return summary + "both with the PCRs of this boot", nil
}
