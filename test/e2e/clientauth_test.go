// SPDX-License-Identifier: Apache-2.0

package e2e_test

import (
	"context"
	"crypto/tls"
	"net/http"
	"testing"

	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/testnet"
)

// TestKeylimeAcceptsOnlyClientCertificates checks that server certificates cannot be used as client
// certificates. Keylime treats every trusted certificate with the clientAuth usage as an
// administrator's, so server certificates must not have that usage.
func TestKeylimeAcceptsOnlyClientCertificates(t *testing.T) {
	t.Parallel()
	ctx, env := sharedEnv(t)
	for _, server := range []struct {
		host *testnet.Host
		name string
	}{{env.Auth, "agent"}, {env.Spire, "verifier"}, {env.Spire, "registrar"}} {
		pair := must.Get(server.host.KeyPair(server.name))(t)
		for _, endpoint := range env.Endpoints() {
			t.Run(server.name+" at "+endpoint.Name, func(t *testing.T) {
				t.Log(must.Get(env.Network.CheckClientRejected(ctx, pair, endpoint.Address))(t))
			})
		}
	}
	serverCert := must.Get(env.issueServerCertFromClientCA(ctx))(t)
	for _, endpoint := range env.Endpoints() {
		t.Run("server certificate from the client CA at "+endpoint.Name, func(t *testing.T) {
			t.Log(must.Get(env.Network.CheckClientRejected(ctx, serverCert, endpoint.Address))(t))
		})
	}
	for _, tc := range []struct {
		client, url string
		wantStatus  int
	}{
		{"tenant", "https://" + testnet.SpireIP + ":8881/v2.6/agents/", http.StatusOK},
		{"tenant", "https://" + testnet.SpireIP + ":8891/v2.6/agents/", http.StatusOK},
		{"tenant", "https://" + testnet.AuthIP + ":9002/v2.6/agent/info", http.StatusOK},
		{"verifier-client", "https://" + testnet.AuthIP + ":9002/v2.6/agent/info", http.StatusOK},
	} {
		t.Run(tc.client+" at "+tc.url, func(t *testing.T) {
			wantStatus, body, err := env.Network.GetWithClientCert(ctx, must.Get(env.Spire.KeyPair(tc.client))(t), tc.url)
			must.OK(t, err)
			if wantStatus != tc.wantStatus {
				t.Errorf("status %d: %s", wantStatus, body)
			}
		})
	}
	for _, url := range []string{":8881/v2.6/agents/", ":8891/v2.6/agents/"} {
		wantStatus, body, err := env.Network.GetWithClientCert(ctx, tls.Certificate{}, "https://"+testnet.SpireIP+url)
		if err == nil && wantStatus < 400 {
			t.Errorf("request without a client certificate to %s: status %d: %s", url, wantStatus, body)
		}
	}
}

// issueServerCertFromClientCA simulates a misconfigured PKI role. It returns a certificate that is
// signed by the client CA, but has only the serverAuth usage.
func (env *testEnv) issueServerCertFromClientCA(ctx context.Context) (tls.Certificate, error) {
	role := map[string]any{"allow_any_name": true, "server_flag": true, "client_flag": false, "key_type": "ec", "key_bits": 256}
	if _, err := env.Network.Bao.Write(ctx, testnet.ClientCAMount+"/roles/stray.server", role); err != nil {
		return tls.Certificate{}, err
	}
	response, err := env.Network.Bao.Write(ctx, testnet.ClientCAMount+"/issue/stray.server", map[string]any{"common_name": "stray." + testnet.Domain, "ttl": "1h"})
	if err != nil {
		return tls.Certificate{}, err
	}
	certificate, _ := response.Data["certificate"].(string)
	key, _ := response.Data["private_key"].(string)
	return tls.X509KeyPair([]byte(certificate), []byte(key))
}
