// SPDX-License-Identifier: Apache-2.0

//go:build long

package faults_test

import (
	"context"
	"fmt"
	"os"
	"strings"
	"testing"
	"time"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/internal/testutil/baotest"
	"funlab.casa/omen/internal/testutil/listenerca"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/scenarios"
	"funlab.casa/omen/internal/testutil/testnet"
)

const (
	clusterCA   = "/etc/omen-agent/cluster-ca.pem"
	clusterRoot = "/etc/omen-agent/cluster-root.pem"
)

// A clusterEnv is a three-node OpenBao cluster and one host that uses it.
type clusterEnv struct {
	*baotest.Cluster
	*testnet.Host
	tpmProxy *tpmProxy
	ttlHours int // certificate lifetime in agent.toml
}

// TestRenewalSurvivesLeaderKill kills the cluster's leader between the challenge and the login of
// "omen-agent run". The same attempt must succeed on the remaining nodes, whether omen-agent
// contacted the leader directly or through a standby.
func TestRenewalSurvivesLeaderKill(t *testing.T) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(t.Context()), 8*time.Minute)
	t.Cleanup(cancel)
	c := newClusterEnv(ctx, t)
	for _, firstNode := range []string{"leader", "standby"} {
		for round := range 2 {
			t.Run(fmt.Sprintf("%s contacted first, round %d", firstNode, round+1), func(t *testing.T) { c.renewWhileLeaderDies(ctx, t, firstNode == "leader") })
		}
	}
	if leaked, err := c.tpmProxy.leakedHandles(); err != nil || leaked > 0 {
		t.Errorf("%d objects or sessions are left in the TPM: %v", leaked, err)
	}
}

func (c *clusterEnv) renewWhileLeaderDies(ctx context.Context, t *testing.T, leaderFirst bool) {
	leader := must.Get(c.WaitForLeader(ctx, time.Time{}))(t)
	standbys := must.Get(c.Standbys(ctx))(t)
	addresses := []string{standbys[0].Address, leader.Address, standbys[1].Address}
	if leaderFirst {
		addresses[0], addresses[1] = addresses[1], addresses[0]
	}
	c.configure(t, addresses)
	killErr := make(chan error, 1)
	c.tpmProxy.beforeQuote(func() { killErr <- leader.Kill() })

	start := time.Now()
	daemon := must.Get(c.StartDaemon(ctx))(t)
	must.OK(t, c.WaitForDaemonLog(ctx, 90*time.Second, "msg=renewed"))
	elapsed := time.Since(start).Round(time.Millisecond)
	select {
	case err := <-killErr:
		must.OK(t, err)
	default:
		t.Fatal("no leader was killed")
	}
	if err := c.CheckDaemonLog(`msg="renewal failed"`); err == nil {
		t.Error("the renewal needed more than one attempt")
	}
	t.Logf("%s was killed; the renewal took %s", leader.Name, elapsed)
	if code := must.Get(daemon.Terminate(ctx))(t); code != 0 {
		t.Errorf("omen-agent run: exit code %d", code)
	}
	must.OK(t, leader.Start(ctx))
}

// configure writes agent.toml with the given OpenBao addresses. Each call increases the
// certificate's TTL, which makes a renewal due.
func (c *clusterEnv) configure(t *testing.T, addresses []string) {
	t.Helper()
	c.ttlHours++
	must.OK(t, c.WriteFile(testnet.AgentConfig, fmt.Appendf(nil, `[openbao]
addresses = ["%s"]
ca_file   = %q
auth_path = "auth/tpm"
role      = %q
[tpm]
device    = %q
event_log = "none"
[pki]
path   = "pki"
anchor = %q
[[certificate]]
name        = "web"
profile     = "general"
usage       = "server"
common_name = "web.%s"
key         = "sealed"
ttl         = "%dh"
[certificate.files]
folder = "/etc/web/omen"
`, strings.Join(addresses, `", "`), clusterCA, testnet.AgentRole, c.tpmProxy.device(), clusterRoot, testnet.Domain, c.ttlHours), 0o644))
}

// newClusterEnv starts the cluster, enrols the host, and renews once.
func newClusterEnv(ctx context.Context, t *testing.T) *clusterEnv {
	t.Helper()
	s := &scenarios.Env{}
	t.Cleanup(func() { must.OK(t, s.Close()) })
	must.Get(scenarios.StartHosts(ctx, s))(t)
	c := &clusterEnv{Host: s.Auth, tpmProxy: newTPMProxy(t, s.Auth), ttlHours: 20}
	version := must.Get(s.Network.Tools.Version(ctx))(t)
	plugin := baotest.Plugin{Name: "tpm", Version: version, Binary: must.Get(s.Network.Tools.Program(testnet.PluginName))(t)}
	var err error
	c.Cluster, err = baotest.Start(ctx, baotest.Config{
		Plugins: []baotest.Plugin{plugin}, RaftMultiplier: 2,
		InitGroups: func(addresses []string) []baotest.InitGroup { return initRequests(t, s.Network, addresses) },
	})
	must.OK(t, err)
	t.Cleanup(func() { must.OK(t, c.Close()) })
	leader := must.Get(c.Leader(ctx))(t)
	root := must.Get(must.Get(leader.AdminClient())(t).Logical().ReadWithContext(ctx, "pki/cert/ca"))(t)
	must.OK(t, c.WriteFile(clusterRoot, []byte(root.Data["certificate"].(string)+"\n"), 0o644))
	must.OK(t, c.WriteFile(clusterCA, must.Get(os.ReadFile(c.CAFile))(t), 0o644))
	c.configure(t, c.Addresses())
	id := must.Get(c.ReadIdentity(ctx))(t)
	must.Get(leader.Write(ctx, "auth/tpm/host/auth", map[string]any{
		"tpm_ids": []string{id.TPMID}, "roles": []string{testnet.AgentRole}, "pcr_digests": []string{id.PCRDigest},
	}))(t)
	must.Get(scenarios.Renew(ctx, c.Host, 0))(t)
	return c
}

// initRequests returns the OpenBao initialization requests that create a CA, the host's PKI role
// and policy, and the auth method.
func initRequests(t *testing.T, network *testnet.Network, addresses []string) []baotest.InitGroup {
	t.Helper()
	var audiences []string
	for _, address := range addresses {
		audiences = append(audiences, must.Get(attest.Audience(address, "", "auth/tpm"))(t))
	}
	pem := func(der []byte) string { return string(listenerca.CertificatePEM(der)) }
	return []baotest.InitGroup{
		{Name: "pki", Requests: []baotest.InitRequest{
			{Name: "mount", Path: "sys/mounts/pki", Data: map[string]any{"type": "pki", "config": map[string]any{"max_lease_ttl": "87600h"}}},
			{Name: "root", Path: "pki/root/generate/internal", Data: map[string]any{"common_name": "cluster root", "key_type": "ec", "ttl": "8760h"}},
			{Name: "role", Path: "pki/roles/auth.server", Data: map[string]any{
				"allowed_domains": []string{"web." + testnet.Domain}, "allow_bare_domains": true, "client_flag": false, "key_type": "ec",
				"key_usage": []string{"DigitalSignature"}, "max_ttl": "48h",
			}},
			{Name: "policy", Path: "sys/policies/acl/omen-host-auth", Data: map[string]any{"policy": `path "pki/sign/auth.server" { capabilities = ["update"] }`}},
		}},
		{Name: "tpm", Requests: []baotest.InitRequest{
			{Name: "enable", Path: "sys/auth/tpm", Data: map[string]any{"type": "tpm"}},
			{Name: "config", Path: "auth/tpm/config", Data: map[string]any{
				"virtual_roots": pem(network.VendorRoot().Raw), "ek_intermediates": pem(network.VendorIssuer().Raw), "audiences": audiences,
			}},
			{Name: "role", Path: "auth/tpm/role/" + testnet.AgentRole, Data: map[string]any{
				"way_in": "allow-list", "ek_classes": "virtual", "pcr_bank": "sha256", "pcrs": []string{"0", "1", "2", "3", "4", "5", "6", "7"}, "token_no_default_policy": true,
			}},
		}},
	}
}
