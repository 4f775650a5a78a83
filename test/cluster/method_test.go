// SPDX-License-Identifier: Apache-2.0

package cluster_test

import (
	"context"
	"errors"
	"testing"
	"time"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/internal/host/bao"
	"funlab.casa/omen/internal/testutil/baotest"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/wait"
)

const authMount = "auth/tpm"

// The roles: with the second, every login proves the EK.
const (
	roleKnown    = "known"
	roleActivate = "activate"
)

// testCluster is a cluster with the auth method, and what a test needs to play on it.
type testCluster struct {
	*baotest.Cluster
	t      *testing.T
	vendor tpmVendor
}

func newTestCluster(t *testing.T, config baotest.Config) *testCluster {
	t.Helper()
	v := newTPMVendor(t)
	config.Plugins = []baotest.Plugin{pluginForVersion(pluginVersions[0])}
	config.Initialise = func(addresses []string) []baotest.Group { return authMethodRequests(t, v, addresses) }
	return &testCluster{Cluster: startCluster(t, config), t: t, vendor: v}
}

// withT is the same field in a subtest.
func (cl *testCluster) withT(t *testing.T) *testCluster {
	return &testCluster{Cluster: cl.Cluster, t: t, vendor: cl.vendor}
}

// authMethodRequests mounts and configures the auth method.
func authMethodRequests(t *testing.T, v tpmVendor, addresses []string) []baotest.Group {
	t.Helper()
	var audiences []string
	for _, address := range addresses {
		audience, err := attest.Audience(address, "", authMount)
		must.OK(t, err)
		audiences = append(audiences, audience)
	}
	role := func(name string, alwaysActivate bool) baotest.Request {
		return baotest.Request{Name: "role-" + name, Path: authMount + "/role/" + name, Data: map[string]any{
			"pcrs": []string{"0", "2", "4", "7"}, "always_activate": alwaysActivate, "way_in": "allow-list", "ek_classes": "virtual",
		}}
	}
	return []baotest.Group{{Name: "tpm", Requests: []baotest.Request{
		{Name: "enable", Path: "sys/" + authMount, Data: map[string]any{"type": "tpm", "plugin_version": pluginVersions[0]}},
		{Name: "config", Path: authMount + "/config", Data: map[string]any{"virtual_roots": v.pem(), "audiences": audiences}},
		role(roleKnown, false), role(roleActivate, true),
	}}}
}

// enrol makes a machine that may use both roles.
func (cl *testCluster) enrol(name string) *testHost {
	cl.t.Helper()
	h := cl.vendor.newHost(cl.t, name)
	cl.write(authMount+"/host/"+name, map[string]any{
		"tpm_ids": []string{string(h.id)}, "roles": []string{roleKnown, roleActivate},
	})
	return h
}

// quarantine takes a host's access away, by way of one node.
func (cl *testCluster) quarantine(via *baotest.Node, host string) {
	cl.t.Helper()
	_, err := via.Write(cl.t.Context(), authMount+"/host/"+host+"/quarantine", nil)
	must.OK(cl.t, err)
}

// ruleQuarantined is the rule that refuses a host which was shut out.
const ruleQuarantined = attest.RuleHostDisabled

func (cl *testCluster) write(path string, data map[string]any) {
	cl.t.Helper()
	_, err := cl.leader().Write(cl.t.Context(), path, data)
	must.OK(cl.t, err)
}

func (cl *testCluster) leader() *baotest.Node {
	cl.t.Helper()
	n, err := cl.Leader(cl.t.Context())
	must.OK(cl.t, err)
	return n
}

// client asks these nodes, in this order; without nodes, all.
func (cl *testCluster) client(nodes ...*baotest.Node) *bao.Client {
	cl.t.Helper()
	addresses := cl.Addresses()
	if len(nodes) > 0 {
		addresses = nil
	}
	for _, n := range nodes {
		addresses = append(addresses, n.Address)
	}
	client, err := bao.New(bao.Config{Addresses: addresses, CAFile: cl.CAFile, AuthPath: authMount})
	must.OK(cl.t, err)
	cl.t.Cleanup(client.Close)
	return client
}

// mustLogin lets a machine log in, where it must.
func (cl *testCluster) mustLogin(h *testHost, role string, nodes ...*baotest.Node) {
	cl.t.Helper()
	if _, err := h.authenticate(cl.t.Context(), cl.client(nodes...), role); err != nil {
		cl.t.Fatalf("%s does not get in: %v", h.name, err)
	}
}

// challenge is one of this node, where there must be one.
func (cl *testCluster) challenge(h *testHost, role string, node *baotest.Node) *attest.Challenge {
	cl.t.Helper()
	c, _, err := h.challenge(cl.t.Context(), cl.client(node), role)
	must.OK(cl.t, err)
	return c
}

// login answers a challenge at a node, which need not be the one that made it.
func (cl *testCluster) login(h *testHost, role string, c *attest.Challenge, target *baotest.Node) (err error) {
	cl.t.Helper()
	client := cl.client(target)
	node := client.Nodes()[0]
	ctx, cancel := context.WithTimeout(cl.t.Context(), 10*time.Second)
	defer cancel()
	// A standby that does not reach the new leader yet points to it, and has looked at
	// nothing.
	_ = wait.Poll(ctx, func(ctx context.Context) error {
		err = h.login(ctx, client, c, role, node)
		if e := new(bao.Error); errors.As(err, &e) && e.Kind == bao.KindRedirect {
			return err
		}
		return nil
	})
	return err
}

// checkRejected fails unless err is this refusal.
func (cl *testCluster) checkRejected(err error, want attest.Rule, format string, args ...any) {
	cl.t.Helper()
	var e *bao.Error
	if !errors.As(err, &e) || e.Rule != want {
		cl.t.Errorf(format+": got %v, want the refusal %s", append(args, err, want)...)
	}
}
