// SPDX-License-Identifier: Apache-2.0

package logins

import (
	"context"
	"fmt"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/bench/load"
	"funlab.casa/omen/internal/testutil/attacker"
)

// role is the name of the auth role that the simulated hosts log in with.
const role = "bench"

// A fleet is a set of well-behaved in-memory TPMs whose EKs are certified by one vendor.
type fleet struct {
	vendorPEM string // CA certificate of the TPM vendor
	tpms      []*attacker.TPM
}

func newFleet(hosts int) (*fleet, error) {
	vendor, err := attacker.NewVendor(attacker.P256)
	if err != nil {
		return nil, err
	}
	f := &fleet{vendorPEM: vendor.PEM()}
	for range hosts {
		tpm, err := attacker.NewTPMWithLoginKey(vendor, attacker.P256)
		if err != nil {
			return nil, err
		}
		f.tpms = append(f.tpms, tpm)
	}
	return f, nil
}

// loginResponse is the part of a login response that the benchmark needs.
type loginResponse struct {
	Auth struct {
		Token string `json:"client_token"`
	} `json:"auth"`
}

// challengeAndLogin logs in to the tpm method or the null plugin at mount, and returns the token.
// The client does the same work for both.
func challengeAndLogin(ctx context.Context, client *load.Client, mount, audience string, tpm *attacker.TPM) (string, error) {
	request, err := tpm.Request(role)
	if err != nil {
		return "", err
	}
	var challengeResp struct {
		Data attest.Challenge `json:"data"`
	}
	if err := client.Write(ctx, mount+"/challenge", request, &challengeResp); err != nil {
		return "", fmt.Errorf("challenge: %w", err)
	}
	loginReq, err := tpm.Answer(&challengeResp.Data, attacker.Login{Role: role, Audience: audience})
	if err != nil {
		return "", fmt.Errorf("answer: %w", err)
	}
	var login loginResponse
	if err := client.Write(ctx, mount+"/login", loginReq, &login); err != nil {
		return "", fmt.Errorf("login: %w", err)
	}
	return login.Auth.Token, nil
}
