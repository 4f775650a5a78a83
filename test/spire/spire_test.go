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

	"funlab.casa/omen/install/keypair"
	"funlab.casa/omen/internal/testutil/scenarios"
	"funlab.casa/omen/internal/testutil/testnet"
)

func TestMain(m *testing.M) { testnet.Main(m.Run) }

const (
	word         = "spire-client"
	name         = testnet.Auth + "." + testnet.Domain
	agentID      = "spiffe://example.test/spire/agent/x509pop/" + name
	workload     = "spiffe://example.test/web"
	serverSocket = "/run/spire/server.sock"
	agentSocket  = "/run/spire/agent.sock"
)

// The shortest lives that SPIRE gives: an agent attests again after half of its own.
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

// A lab is the host auth of the story, with both of SPIRE's programs.
type lab struct {
	*testing.T
	*scenarios.Story
	programs string // their folder
	agent    *testnet.Process
}

// TestAgentStaysItself: SPIRE's agent attests by what omen-agent renew says to add, and again
// by each new certificate, without a restart. It keeps its ID, so its workloads keep theirs.
func TestAgentStaysItself(t *testing.T) {
	ctx, cancel := context.WithTimeout(t.Context(), 5*time.Minute)
	t.Cleanup(cancel)
	l := newLab(ctx, t)
	said, err := scenarios.Renew(ctx, l.Auth, 0)
	l.must(err)
	l.start(ctx, said.Stdout)
	_, err = l.Auth.Must(ctx, l.programs+"/spire-server", "entry", "create", "-socketPath", serverSocket, "-parentID", agentID, "-spiffeID", workload, "-selector", "unix:uid:0")
	l.must(err)
	l.await(ctx, l.attested)
	for range 3 {
		_, err := scenarios.Renew(ctx, l.Auth, 0)
		l.must(err)
		l.await(ctx, l.attested)
	}
}

// newLab makes the host, whose agent.toml has no more than the word.
func newLab(ctx context.Context, t *testing.T) *lab {
	t.Helper()
	l := &lab{T: t, Story: &scenarios.Story{}, programs: os.Getenv("SPIRE")}
	if !filepath.IsAbs(l.programs) {
		t.Fatal("no SPIRE to test: make test-spire SPIRE=/path, with spire-server and spire-agent")
	}
	t.Cleanup(func() { l.must(l.Close()) })
	for _, step := range scenarios.Steps()[:4] {
		_, err := step.Run(ctx, l.Story)
		l.must(err)
	}
	l.must(l.World.Bao.AllowPrograms(ctx, l.Auth.Name, testnet.ProgramRole{Name: word, DNS: []string{name}}))
	head, _, _ := strings.Cut(l.Auth.AgentTOML(nil), "[keylime]")
	l.must(l.Auth.WriteFile(testnet.AgentConfig, fmt.Appendf([]byte(head), "[[certificate]]\nname = %q\nprofile = %q\n", word, word), 0o644))
	return l
}

// start starts server and agent, the latter with what renew says.
func (l *lab) start(ctx context.Context, said string) {
	l.Helper()
	lines, err := scenarios.ToAdd(said)
	l.must(err)
	l.must(l.Auth.MkdirAll("/run/spire", 0o755))
	l.must(l.Auth.WriteFile("/run/spire/root.pem", l.World.RootPEM(), 0o644))
	l.must(l.Auth.WriteFile("/run/spire/server.conf", []byte(serverConf), 0o644))
	l.must(l.Auth.WriteFile("/run/spire/agent.conf", fmt.Appendf(nil, agentConf, lines), 0o644))
	server, err := l.Auth.Start("/run/spire/server.log", l.programs+"/spire-server", "run", "-config", "/run/spire/server.conf")
	l.must(err)
	l.must(server.Await(ctx, func(ctx context.Context) error {
		bundle, err := l.Auth.Must(ctx, l.programs+"/spire-server", "bundle", "show", "-socketPath", serverSocket)
		return errors.Join(err, l.Auth.WriteFile("/run/spire/bundle.pem", []byte(bundle.Stdout), 0o644))
	}))
	l.agent, err = l.Auth.Start("/run/spire/agent.log", l.programs+"/spire-agent", "run", "-config", "/run/spire/agent.conf")
	l.must(err)
}

// attested wants the agent to have attested by the installed certificate, and a workload to
// get its identity from it.
func (l *lab) attested(ctx context.Context) error {
	certificate, err := l.Auth.ReadFile("/etc/ssl/omen/" + word + "/" + word + ".crt")
	if err != nil {
		return err
	}
	leaves, err := keypair.ParseCertificates(certificate)
	if err != nil {
		return err
	}
	agent, err := l.Auth.Must(ctx, l.programs+"/spire-server", "agent", "show", "-socketPath", serverSocket, "-spiffeID", agentID)
	if want := fmt.Sprintf("x509pop:serialnumber:%x", leaves[0].SerialNumber.Bytes()); err == nil && !strings.Contains(agent.Stdout, want) {
		err = fmt.Errorf("not %s:\n%s", want, agent.Stdout)
	}
	if err != nil {
		return err
	}
	identity, err := l.Auth.Must(ctx, l.programs+"/spire-agent", "api", "fetch", "x509", "-socketPath", agentSocket)
	if err == nil && !strings.Contains(identity.Stdout, workload) {
		err = errors.New(identity.Stdout)
	}
	return err
}

// await waits for the agent, which never ends.
func (l *lab) await(ctx context.Context, ask func(context.Context) error) {
	l.Helper()
	l.must(l.agent.Await(ctx, ask))
}

func (l *lab) must(err error) {
	l.Helper()
	if err != nil {
		l.Fatal(err)
	}
}
