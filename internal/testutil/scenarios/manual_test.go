// SPDX-License-Identifier: Apache-2.0

package scenarios

import (
	"context"
	"fmt"
	"strings"
	"testing"
	"time"

	"funlab.casa/omen/internal/testutil/testnet"
)

func TestMain(m *testing.M) { testnet.Main(m.Run) }

// TestKeylimeMTLSWithManualCertificates validates the test network and the scenario's checks
// without running omen-agent. It installs certificates and drop-ins and starts the services itself.
// Keylime's components must then accept each other, and reject the agent's certificate as a client
// certificate.
func TestKeylimeMTLSWithManualCertificates(t *testing.T) {
	runSteps(t, []Step{
		{"build", StartHosts}, {"openbao", StartOpenBao}, {"keylime", InstallKeylime},
		{"by hand", installManually}, {"tenant", QueryAsTenant}, {"agent", QueryAgent}, {"refuse", CheckServerCertRejected},
		{"refuse others", CheckForeignClientRejected},
	})
}

type manualCert struct{ host, name, role, subdomain, ip string }

func installManually(ctx context.Context, env *Env) (string, error) {
	for _, m := range []manualCert{
		{"spire", "verifier", "spire.server", "verifier", testnet.SpireIP},
		{"spire", "verifier-client", "spire.client", "verifier", ""},
		{"spire", "registrar", "spire.server", "registrar", testnet.SpireIP},
		{"spire", "tenant", "spire.client", "tenant", ""},
		{"auth", "agent", "auth.server", "agent", testnet.AuthIP},
	} {
		if err := m.install(ctx, env.Network); err != nil {
			return "", err
		}
	}
	if err := writeDropIns(env); err != nil {
		return "", err
	}
	for i, program := range []string{"keylime_verifier", "keylime_registrar", "keylime_agent"} {
		e := env.Endpoints()[i]
		if err := startManually(ctx, env, e, program); err != nil {
			return "", err
		}
	}
	return "five pairs, four drop-ins, three services", nil
}

func (m manualCert) install(ctx context.Context, network *testnet.Network) error {
	mount := "pki_int"
	if strings.HasSuffix(m.role, ".client") {
		mount = testnet.ClientCAMount
	}
	secret, err := network.Bao.Write(ctx, mount+"/issue/"+m.role, map[string]any{
		"common_name": m.subdomain + ".keylime." + testnet.Domain, "ip_sans": m.ip, "ttl": "1h",
	})
	if err != nil {
		return err
	}
	h := network.Host(m.host)
	user, err := h.User("keylime")
	if err != nil {
		return err
	}
	for name, field := range map[string]string{".crt": "certificate", ".key": "private_key"} {
		text := secret.Data[field].(string) + "\n"
		if err := h.WriteFileAs(testnet.CertsDir+"/"+m.name+name, []byte(text), 0o600, user.UID, user.GID); err != nil {
			return err
		}
	}
	bundle := append(append([]byte{}, network.IntermediatePEM()...), network.RootPEM()...)
	if err := h.WriteFile(testnet.CertsDir+"/ca.crt", bundle, 0o644); err != nil {
		return err
	}
	return h.WriteFile(testnet.CertsDir+"/clients-ca.crt", network.ClientRootPEM(), 0o644)
}

func writeDropIns(env *Env) error {
	serverTemplate := "[%[1]s]\ntls_dir = /etc/keylime/certs\nserver_key = %[1]s.key\nserver_cert = %[1]s.crt\ntrusted_client_ca = ['clients-ca.crt']\n"
	for component, text := range map[testnet.Component]string{
		testnet.Verifier:  fmt.Sprintf(serverTemplate, "verifier") + "client_key = verifier-client.key\nclient_cert = verifier-client.crt\ntrusted_server_ca = ['ca.crt']\n",
		testnet.Registrar: fmt.Sprintf(serverTemplate, "registrar"),
		testnet.Tenant:    "[tenant]\ntls_dir = /etc/keylime/certs\nclient_key = tenant.key\nclient_cert = tenant.crt\ntrusted_server_ca = ['ca.crt']\n",
	} {
		if err := env.Spire.WriteFile(component.ConfigFile()+".d/50-hand.conf", []byte(text), 0o644); err != nil {
			return err
		}
	}
	agentConfig := "[agent]\nserver_key = \"/etc/keylime/certs/agent.key\"\nserver_cert = \"/etc/keylime/certs/agent.crt\"\ntrusted_client_ca = \"/etc/keylime/certs/clients-ca.crt\"\n"
	return env.Auth.WriteFile(testnet.Agent.ConfigFile()+".d/50-hand.conf", []byte(agentConfig), 0o644)
}

func startManually(ctx context.Context, env *Env, e Endpoint, program string) error {
	command := []string{"/usr/bin/" + program}
	if program != "keylime_agent" {
		command = append(strings.Fields("setpriv --reuid keylime --regid keylime --init-groups"), command...)
	}
	process, err := e.Host.Start("/var/log/keylime/"+e.Name+".log", command[0], command[1:]...)
	if err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, 30*time.Second)
	defer cancel()
	return process.WaitUntil(ctx, func(ctx context.Context) error { return env.checkServed(ctx, e) })
}
