// SPDX-License-Identifier: Apache-2.0

package scenarios

import (
	"context"
	"crypto/sha256"
	"fmt"
	"strings"

	"github.com/google/go-tpm/tpm2"

	"funlab.casa/omen/internal/testutil/testnet"
)

// exitRejected is omen-agent's exit code when OpenBao rejects the login.
const exitRejected = 3

// CheckUnenrolledHostRejected adds a third host, whose TPM is valid but not enrolled, and checks
// that it gets no certificate.
func CheckUnenrolledHostRejected(ctx context.Context, env *Env) (string, error) {
	const name, address = "stranger", "10.10.2.80"
	h, err := env.Network.AddHost(ctx, name, address)
	if err != nil {
		return "", err
	}
	if err := env.Network.InstallKeylime(ctx, h, testnet.Agent); err != nil {
		return "", err
	}
	if err := h.WriteAgentConfig([]testnet.Certificate{testnet.AgentCertificate(address)}); err != nil {
		return "", err
	}
	result, err := checkRenewRejected(ctx, h, "host-unknown")
	if err != nil {
		return "", err
	}
	if h.Exists(testnet.CertsDir) {
		return "", fmt.Errorf("%s has certificates", name)
	}
	return "stranger: " + result, nil
}

// CheckKeylimeUserRejected logs in on host auth as the user keylime, who cannot read the login key.
func CheckKeylimeUserRejected(ctx context.Context, env *Env) (string, error) {
	result, err := env.Auth.Run(ctx, "sh", "-c", env.Auth.LoginAsKeylimeCommand())
	if err != nil {
		return "", err
	}
	if result.Code != exitRejected || !strings.Contains(result.Stderr, "refused: login-key") {
		return "", fmt.Errorf("the login of the user keylime exited with %d:\n%s", result.Code, result.Stderr)
	}
	return "login refused by the rule login-key, because only root can read the host's login key", nil
}

// CheckChangedPCRRejected extends PCR 7 on host auth, as a different Secure Boot policy would. It
// checks that renewal is rejected, and that the old certificate is still installed and served.
func CheckChangedPCRRejected(ctx context.Context, env *Env) (string, error) {
	agent := env.Endpoints()[2]
	before, err := agent.Host.InstalledCertificate(agent.Name)
	if err != nil {
		return "", err
	}
	digest := sha256.Sum256([]byte("another Secure Boot policy"))
	if err := env.Auth.TPM.Extend(7, tpm2.TPMAlgSHA256, digest[:]); err != nil {
		return "", err
	}
	result, err := checkRenewRejected(ctx, env.Auth, "boot-policy")
	if err != nil {
		return "", err
	}
	after, err := agent.Host.InstalledCertificate(agent.Name)
	if err != nil {
		return "", err
	}
	if !after.Equal(before) {
		return "", fmt.Errorf("auth's certificate changed after a rejected login")
	}
	if err := env.checkServed(ctx, agent); err != nil {
		return "", err
	}
	return result + "; the old certificate stays in use", nil
}

// checkRenewRejected checks that "omen-agent renew" is rejected by the given rule, and that it
// prints an error and a hint.
func checkRenewRejected(ctx context.Context, h *testnet.Host, rule string) (summary string, err error) {
	result, err := Renew(ctx, h, exitRejected)
	if err != nil {
		return "", err
	}
	for _, want := range []string{"error: ", rule, "hint: "} {
		if !strings.Contains(result.Stderr, want) {
			return "", fmt.Errorf("%s: no %q in omen-agent's output:\n%s", h.Name, want, result.Stderr)
		}
	}
	return "renewal refused by the rule " + rule, nil
}
