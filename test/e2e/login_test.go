// SPDX-License-Identifier: Apache-2.0

package e2e_test

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"net/http"
	"testing"
	"time"

	"github.com/openbao/openbao/api/v2"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/attest/host"
	"funlab.casa/omen/internal/host/loginkeyfile"
	"funlab.casa/omen/internal/shared/loginkey"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/testnet"
)

// baoClient returns an OpenBao client that uses token, or no token if token is empty.
func (env *testEnv) baoClient(t *testing.T, token string) *api.Client {
	t.Helper()
	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM(must.Get(env.Spire.ReadFile(testnet.BaoCAFile))(t))
	config := api.DefaultConfig()
	must.OK(t, config.Error)
	// Connect by IP address, because the test process uses the real machine's /etc/hosts.
	config.Address = "https://" + testnet.SpireIP + ":8200"
	config.HttpClient = &http.Client{
		Timeout:   time.Minute,
		Transport: &http.Transport{TLSClientConfig: &tls.Config{RootCAs: roots, MinVersion: tls.VersionTLS13}},
	}
	config.MaxRetries = 0
	client := must.Get(api.NewClient(config))(t)
	client.SetToken(token)
	return client
}

// login authenticates h with its TPM, as omen-agent does, and returns the OpenBao token.
func (env *testEnv) login(ctx context.Context, t *testing.T, h *testnet.Host) string {
	t.Helper()
	prover := must.Get(host.Open(ctx, host.Config{Device: h.TPM.Device(), EventLog: host.NoEventLog}))(t)
	defer func() { must.OK(t, prover.Close()) }()
	client := env.baoClient(t, "")
	request := must.Get(prover.Request(ctx, testnet.AgentRole))(t)
	challengeRequest := map[string]any{
		"v": request.V, "role": request.Role, "ek_certificate": request.EKCertificate, "ak_public": request.AKPublic,
	}
	var challenge attest.Challenge
	convertViaJSON(t, must.Get(client.Logical().WriteWithContext(ctx, "auth/tpm/challenge", challengeRequest))(t).Data, &challenge)
	proof := must.Get(prover.Login(ctx, host.Claim{Role: testnet.AgentRole, Audience: testnet.BaoAudience}, &challenge))(t)
	if key, err := loginkeyfile.Load(h.RootDir() + loginkeyfile.Path); err == nil {
		proof.LoginKeySignature = loginkey.Sign(key, proof.Quote)
	}
	loginRequest := map[string]any{}
	convertViaJSON(t, proof, &loginRequest)
	secret := must.Get(client.Logical().WriteWithContext(ctx, "auth/tpm/login", loginRequest))(t)
	if got := secret.Auth.Metadata["host"]; got != h.Name {
		t.Fatalf("%s logged in as %s", h.Name, got)
	}
	return secret.Auth.ClientToken
}
