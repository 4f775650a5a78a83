// SPDX-License-Identifier: Apache-2.0

//go:build spire

package spire

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"funlab.casa/omen/internal/keypair"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/scenarios"
	"funlab.casa/omen/internal/testutil/testnet"
)

func TestMain(m *testing.M) { testnet.Main(m.Run) }

const (
	profile      = "spire-client"
	hostName     = testnet.Auth + "." + testnet.Domain
	agentID      = "spiffe://example.test/spire/agent/x509pop/" + hostName
	workloadID   = "spiffe://example.test/web"
	serverSocket = "/run/spire/server.sock"
	agentSocket  = "/run/spire/agent.sock"
)

// serverConf uses the shortest agent TTL that SPIRE allows. A SPIRE agent attests again after half
// of its TTL.
const serverConf = `server {
  bind_address = "127.0.0.1"
  bind_port = "8081"
  socket_path = "` + serverSocket + `"
  trust_domain = "example.test"
  data_dir = "/run/spire/server"
  agent_ttl = "30s"
}
plugins {
  DataStore "sql" { plugin_data {
    database_type = "sqlite3"
    connection_string = "/run/spire/server.db"
  } }
  KeyManager "memory" { plugin_data {} }
  NodeAttestor "x509pop" { plugin_data {
    ca_bundle_path = "/run/spire/root.pem"
    agent_path_template = "/x509pop/{{ .Subject.CommonName }}"
  } }
}
`

const agentConf = `agent {
  server_address = "127.0.0.1"
  server_port = "8081"
  socket_path = "` + agentSocket + `"
  trust_domain = "example.test"
  trust_bundle_path = "/run/spire/bundle.pem"
  data_dir = "/run/spire/agent"
}
plugins {
  KeyManager "memory" { plugin_data {} }
  WorkloadAttestor "unix" { plugin_data {} }
  %s
}
`

// A testEnv runs a SPIRE server and a SPIRE agent on the simulated host auth.
type testEnv struct {
	*scenarios.Env
	binDir string // directory that contains spire-server and spire-agent
	agent  *testnet.Process
}

// TestSPIREAgentKeepsIDAcrossRenewals checks that the SPIRE agent attests with the configuration
// that "omen-agent renew" suggests, and attests again with each new certificate without a restart.
// The agent must keep its SPIFFE ID, so that its workloads keep theirs.
func TestSPIREAgentKeepsIDAcrossRenewals(t *testing.T) {
	ctx, cancel := context.WithTimeout(t.Context(), 5*time.Minute)
	t.Cleanup(cancel)
	env := newTestEnv(ctx, t)
	must.Get(scenarios.Renew(ctx, env.Auth, 0))(t)
	env.startSPIRE(ctx, t)
	_, err := env.Auth.MustRun(ctx, env.binDir+"/spire-server", "entry", "create", "-socketPath", serverSocket, "-parentID", agentID, "-spiffeID", workloadID, "-selector", "unix:uid:0")
	must.OK(t, err)
	must.OK(t, env.agent.WaitUntil(ctx, env.checkAttested))
	for range 3 {
		_, err := scenarios.Renew(ctx, env.Auth, 0)
		must.OK(t, err)
		must.OK(t, env.agent.WaitUntil(ctx, env.checkAttested))
	}
}

// newTestEnv creates a host whose agent.toml specifies only the spire-client profile.
func newTestEnv(ctx context.Context, t *testing.T) *testEnv {
	t.Helper()
	env := &testEnv{Env: &scenarios.Env{}, binDir: os.Getenv("SPIRE")}
	if !filepath.IsAbs(env.binDir) {
		t.Fatal("no SPIRE to test: make test-spire SPIRE=/path, with spire-server and spire-agent")
	}
	t.Cleanup(func() { must.OK(t, env.Close()) })
	for _, step := range scenarios.ManualSteps()[:4] {
		_, err := step.Run(ctx, env.Env)
		must.OK(t, err)
	}
	must.OK(t, env.Network.Bao.AllowPrograms(ctx, env.Auth.Name, testnet.ProgramRole{Name: profile, DNS: []string{hostName}}))
	head, _, _ := strings.Cut(env.Auth.AgentTOML(nil), "[keylime]")
	must.OK(t, env.Auth.WriteFile(testnet.AgentConfig, fmt.Appendf([]byte(head), "[[certificate]]\nname = %q\nprofile = %q\n", profile, profile), 0o644))
	return env
}

// startSPIRE starts the SPIRE server and agent. The agent's configuration includes the profile's example.
func (env *testEnv) startSPIRE(ctx context.Context, t *testing.T) {
	t.Helper()
	lines, err := scenarios.ExampleConfig(ctx, env.Auth, profile)
	must.OK(t, err)
	must.OK(t, env.Auth.MkdirAll("/run/spire", 0o755))
	must.OK(t, env.Auth.WriteFile("/run/spire/root.pem", env.Network.RootPEM(), 0o644))
	must.OK(t, env.Auth.WriteFile("/run/spire/server.conf", []byte(serverConf), 0o644))
	must.OK(t, env.Auth.WriteFile("/run/spire/agent.conf", fmt.Appendf(nil, agentConf, lines), 0o644))
	server, err := env.Auth.Start("/run/spire/server.log", env.binDir+"/spire-server", "run", "-config", "/run/spire/server.conf")
	must.OK(t, err)
	must.OK(t, server.WaitUntil(ctx, func(ctx context.Context) error {
		bundle, err := env.Auth.MustRun(ctx, env.binDir+"/spire-server", "bundle", "show", "-socketPath", serverSocket)
		if err != nil {
			return err
		}
		return env.Auth.WriteFile("/run/spire/bundle.pem", []byte(bundle.Stdout), 0o644)
	}))
	env.agent, err = env.Auth.Start("/run/spire/agent.log", env.binDir+"/spire-agent", "run", "-config", "/run/spire/agent.conf")
	must.OK(t, err)
}

// checkAttested returns an error unless the SPIRE agent has attested with the installed
// certificate, and a workload can fetch its SVID from the agent.
func (env *testEnv) checkAttested(ctx context.Context) error {
	certificate, err := env.Auth.ReadFile("/etc/ssl/omen/" + profile + "/" + profile + ".crt")
	if err != nil {
		return err
	}
	leaves, err := keypair.ParseCertificates(certificate)
	if err != nil {
		return err
	}
	agent, err := env.Auth.MustRun(ctx, env.binDir+"/spire-server", "agent", "show", "-socketPath", serverSocket, "-spiffeID", agentID)
	if want := fmt.Sprintf("x509pop:serialnumber:%x", leaves[0].SerialNumber.Bytes()); err == nil && !strings.Contains(agent.Stdout, want) {
		err = fmt.Errorf("the agent lacks the selector %s:\n%s", want, agent.Stdout)
	}
	if err != nil {
		return err
	}
	identity, err := env.Auth.MustRun(ctx, env.binDir+"/spire-agent", "api", "fetch", "x509", "-socketPath", agentSocket)
	if err == nil && !strings.Contains(identity.Stdout, workloadID) {
		err = errors.New(identity.Stdout)
	}
	return err
}
