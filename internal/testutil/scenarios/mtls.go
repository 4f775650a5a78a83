// SPDX-License-Identifier: Apache-2.0

package scenarios

import (
	"context"
	"crypto/tls"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"strings"

	"funlab.casa/omen/internal/testutil/testnet"
)

// QueryAsTenant lists the agents of the verifier and the registrar with keylime_tenant. Both
// services require an administrator's client certificate for these requests.
func QueryAsTenant(ctx context.Context, env *Env) (string, error) {
	for _, command := range []string{"cvlist", "reglist"} {
		result, err := env.Spire.KeylimeTenant(ctx, "-c", command)
		if err != nil {
			return "", err
		}
		if err := checkAgentList(result.Stdout); err != nil {
			return "", fmt.Errorf("keylime_tenant -c %s: %w:\n%s%s", command, err, result.Stdout, result.Stderr)
		}
	}
	return "", nil
}

// checkAgentList checks that the output of keylime_tenant contains a JSON line with a list of
// agents.
func checkAgentList(output string) error {
	for line := range strings.Lines(output) {
		var response struct {
			UUIDs []string `json:"uuids"`
		}
		if json.Unmarshal([]byte(line), &response) == nil && response.UUIDs != nil {
			return nil
		}
	}
	return errors.New("no list of agents")
}

// QueryAgent sends a request to the Keylime agent with the verifier's client certificate.
func QueryAgent(ctx context.Context, env *Env) (string, error) {
	client, err := env.Spire.KeyPair("verifier-client")
	if err != nil {
		return "", err
	}
	status, body, err := env.Network.GetWithClientCert(ctx, client, "https://"+testnet.AuthIP+":9002/v2.6/agent/info")
	if err != nil {
		return "", err
	}
	if status != http.StatusOK || !strings.Contains(string(body), testnet.AgentUUID) {
		return "", fmt.Errorf("the Keylime agent responded with %d %s", status, body)
	}
	return "verifier-client.crt (clientAuth) gets /v2.6/agent/info", nil
}

// CheckServerCertRejected presents the agent's server certificate as a client certificate. All
// services must reject it, because Keylime treats every accepted client as an administrator.
func CheckServerCertRejected(ctx context.Context, env *Env) (string, error) {
	client, err := env.Auth.KeyPair("agent")
	if err != nil {
		return "", err
	}
	return "", env.checkRejectedEverywhere(ctx, client)
}

// CheckForeignClientRejected presents a client certificate that was issued by the server CA, as an
// unrelated service at the site might. All Keylime services must reject it, because they trust a
// separate CA for administrators.
func CheckForeignClientRejected(ctx context.Context, env *Env) (string, error) {
	client, err := env.Network.Bao.IssueForeignClientCert(ctx, "backup."+testnet.Domain)
	if err != nil {
		return "", err
	}
	return "", env.checkRejectedEverywhere(ctx, client)
}

func (env *Env) checkRejectedEverywhere(ctx context.Context, client tls.Certificate) error {
	for _, e := range env.Endpoints() {
		if _, err := env.Network.CheckClientRejected(ctx, client, e.Address); err != nil {
			return err
		}
	}
	return nil
}
