// SPDX-License-Identifier: Apache-2.0

//go:build long || keylimeagent

package e2e_test

import (
	"context"
	"fmt"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"funlab.casa/omen/install/probe"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/testnet"
	"funlab.casa/omen/internal/testutil/wait"
)

// currentRelease is the Keylime of test/setup/requirements.txt.
const currentRelease = "7.14.3"

// keylimeReleases are currentRelease and those of test/setup/requirements-releases.txt.
func keylimeReleases() []string { return []string{"7.14.0", "7.14.1", "7.14.2", currentRelease} }

// A pushServer is a host with a registrar, a tenant, and a verifier in push mode. Its tenant
// certificate lists the agent world.AgentUUID.
type pushServer struct{ *testHost }

// addPushServer installs a release of Keylime on a new host. The first renewal starts its services.
func (env *testEnv) addPushServer(ctx context.Context, t *testing.T, name, release string) pushServer {
	t.Helper()
	s := pushServer{env.addHost(ctx, t, name, testnet.Verifier)}
	must.OK(t, env.World.InstallKeylime(ctx, s.Host, testnet.Registrar, testnet.Tenant))
	s.useRelease(ctx, t, release)
	writeKeylimeDropIn(t, s.Host, testnet.Verifier, "mode = push\nnum_workers = 1\n")
	writeKeylimeDropIn(t, s.Host, testnet.Tenant, fmt.Sprintf("verifier_ip = %[1]s\nregistrar_ip = %[1]s\nrequire_ek_cert = False\n", s.IP))

	extra := testnet.SpireCertificates()[2:]
	registrar, tenant := &extra[0], &extra[1]
	registrar.CommonName, registrar.IP, registrar.Service.Probe = s.names.Server[0], []string{s.IP}, s.IP+":8891"
	tenant.CommonName, tenant.Agents = s.names.Client[0], []string{testnet.AgentUUID}
	s.certificates = append(s.certificates, extra...)
	must.OK(t, s.WriteAgentConfig(s.certificates))
	t.Cleanup(func() { runAgent(context.WithoutCancel(ctx), t, s.Host, "uninstall") }) // stops the services
	return s
}

// useRelease makes the host's Keylime programs run another release.
func (s pushServer) useRelease(ctx context.Context, t *testing.T, release string) {
	t.Helper()
	if release == currentRelease {
		return
	}
	releases := map[string]string{"keylime_verifier": release, "keylime_registrar": release, "keylime_tenant": release}
	if release == "7.14.0" { // with --push-model, its tenant requests an API that its registrar lacks
		releases["keylime_tenant"] = "7.14.1"
	}
	tools := s.env.World.Tools
	for name, release := range releases {
		dir, err := filepath.EvalSymlinks(filepath.Join(tools.Module, ".cache", "keylime-releases", release))
		if err != nil {
			t.Fatalf("find Keylime %s: %v: run make setup", release, err)
		}
		must.Get(s.Must(ctx, "rm", "/usr/bin/"+name))(t)
		launcher := fmt.Sprintf("#!/bin/sh\nexec env PYTHONPATH='%s' '%s/bin/%s' \"$@\"\n", dir, tools.Venv, name)
		must.OK(t, s.WriteFile("/usr/bin/"+name, []byte(launcher), 0o755))
	}
}

// writeKeylimeDropIn adds settings to a component of Keylime.
func writeKeylimeDropIn(t *testing.T, h *testnet.Host, component testnet.Component, settings string) {
	t.Helper()
	text := fmt.Sprintf("[%s]\n%s", component, settings)
	must.OK(t, h.WriteFile(component.ConfigFile()+".d/10-test.conf", []byte(text), 0o444))
}

// tenantClient connects to a port of the site as its tenant.
func (s pushServer) tenantClient(t *testing.T, port string) *probe.Client {
	t.Helper()
	tenant := must.Get(s.Pair("tenant"))(t)
	bundle := must.Get(s.ReadFile("/etc/ssl/omen/keylime/ca.crt"))(t)
	return must.Get(probe.NewClient(probe.Target{Address: s.IP + ":" + port, Bundle: bundle}, &tenant))(t)
}

// waitForVerdict waits until the verifier's list has this verdict for the agent.
func (s pushServer) waitForVerdict(ctx context.Context, t *testing.T, want probe.Verdict) {
	t.Helper()
	verifier := s.tenantClient(t, "8881")
	deadline, cancel := context.WithTimeout(ctx, 2*time.Minute)
	defer cancel()
	must.OK(t, wait.Poll(deadline, func(context.Context) error {
		agents, err := verifier.Agents(ctx)
		if err != nil {
			return err
		}
		got := agents[testnet.AgentUUID]
		if got.Verdict == probe.VerdictFailed && want == probe.VerdictTimedOut {
			t.Fatalf("a silent agent is %v", got)
		}
		if got.Verdict != want || !got.Push {
			return fmt.Errorf("the agent is %v, not %s; push: %t", got, want, got.Push)
		}
		return nil
	}))
}

// checkAgentOutput runs omen-agent, and checks its exit code and its output.
func checkAgentOutput(ctx context.Context, t *testing.T, h *testnet.Host, command string, code int, wants ...string) {
	t.Helper()
	result := runAgent(ctx, t, h, strings.Fields(command)...)
	if result.Code != code {
		t.Fatal(result.Unexpected(h, code))
	}
	output := strings.Join(strings.Fields(result.Stdout+result.Stderr), " ")
	for _, want := range wants {
		if !strings.Contains(output, want) {
			t.Errorf("omen-agent %s does not print %q:\n%s%s", command, want, result.Stdout, result.Stderr)
		}
	}
}
