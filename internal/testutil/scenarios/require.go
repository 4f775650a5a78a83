// SPDX-License-Identifier: Apache-2.0

package scenarios

import (
	"context"
	"errors"
	"strings"
	"time"

	"funlab.casa/omen/internal/testutil/testnet"
	"funlab.casa/omen/internal/testutil/wait"
)

const (
	// requirementSettings has a limit of seconds instead of the default of two hours.
	requirementSettings = "secrets             = [\"shop\"]\nrequire_attestation = \"5s\"\n"
	secretFile          = "/run/omen-agent/secrets/shop/password" //nolint:gosec // a path
)

// RequireAttestation gives host auth a secret, and sets require_attestation for it.
func RequireAttestation(ctx context.Context, env *Env) (string, error) {
	if _, err := env.runAsOperator(ctx, 0, "bao secrets enable -path=kv kv-v2"); err != nil {
		return "", err
	}
	err := poll(ctx, func(ctx context.Context) error { // a new mount needs a moment
		_, err := env.runAsOperator(ctx, 0, `openssl rand -hex 16 | tr -d '\n' | bao kv put kv/hosts/auth/shop password=-`)
		return err
	})
	if err != nil {
		return "", err
	}
	if err := env.operator.WriteFile("fleet.toml", fleetFile+bootSetting+requirementSettings); err != nil {
		return "", err
	}
	_, err = env.runAsOperator(ctx, 0, "omen apply --yes")
	if err == nil && !env.Auth.Exists(secretFile) {
		err = errors.New("auth has not received its secret")
	}
	return requirementSettings + "auth now has " + secretFile, err
}

// StopAttestation runs a program on host auth whose name the verifier cannot parse. That proves no
// violation, so the host is not quarantined. StopAttestation waits until the host has lost its secret.
func StopAttestation(ctx context.Context, env *Env) (string, error) {
	if err := env.agent.Measure("/tmp/line\nbreak"); err != nil {
		return "", err
	}
	hosts, err := env.waitForRestriction(ctx, true)
	return linesAbout(hosts, testnet.Auth) + "\nat its next check-in, auth deletes " + secretFile, err
}

// ResumeAttestation reboots host auth and adds it to the verifier again. It waits until the host has
// its secret again.
func ResumeAttestation(ctx context.Context, env *Env) (string, error) {
	if err := env.rebootAuthHost(ctx); err != nil {
		return "", err
	}
	output, err := env.runAsOperator(ctx, 0, "omen enable auth --yes")
	if err != nil {
		return "", err
	}
	_, err = env.waitForRestriction(ctx, false)
	return commandLine(output), err
}

// WaitForHealthyFleet waits for spire's next report, which ends its alarms. A host sends at most one
// report a minute.
func WaitForHealthyFleet(ctx context.Context, env *Env) (status string, err error) {
	deadline, cancel := context.WithTimeout(ctx, 3*time.Minute)
	defer cancel()
	err = wait.Poll(deadline, func(context.Context) (err error) {
		status, err = env.runAsOperator(ctx, 0, "omen status")
		return err
	})
	return status, err
}

// waitForRestriction waits until "omen hosts" shows that auth is restricted, or that it is not. It then
// makes auth fetch its secrets, and checks that auth has the secret only if it is not restricted.
func (env *Env) waitForRestriction(ctx context.Context, want bool) (hosts string, err error) {
	err = poll(ctx, func(ctx context.Context) (err error) {
		hosts, err = env.runAsOperator(ctx, 0, "omen hosts")
		if err == nil && strings.Contains(hosts, "RESTRICTED") != want {
			err = errors.New("the restriction has not changed")
		}
		return err
	})
	if err != nil {
		return "", err
	}
	result, err := env.Auth.RunAgent(ctx, "secrets")
	if err == nil && env.Auth.Exists(secretFile) == want {
		err = errors.New("the secret does not follow the restriction:\n" + result.Stdout + result.Stderr)
	}
	return hosts, err
}
