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

// These are the roles of the auth method. With roleActivate, every login has to prove possession of
// the EK.
const (
	roleKnown    = "known"
	roleActivate = "activate"
)

// A testCluster is an OpenBao cluster with the auth method mounted. Its methods report failures to
// t.
type testCluster struct {
	*baotest.Cluster
	t      *testing.T
	vendor tpmVendor
}

func newTestCluster(t *testing.T, config baotest.Config) *testCluster {
	t.Helper()
	v := newTPMVendor(t)
	config.Plugins = []baotest.Plugin{pluginForVersion(pluginVersions[0])}
	config.InitGroups = func(addresses []string) []baotest.InitGroup { return authMethodRequests(t, v, addresses) }
	return &testCluster{Cluster: startCluster(t, config), t: t, vendor: v}
}

// withT returns a copy of the testCluster that reports failures to t, for use in a subtest.
func (cl *testCluster) withT(t *testing.T) *testCluster {
	return &testCluster{Cluster: cl.Cluster, t: t, vendor: cl.vendor}
}

// authMethodRequests returns the requests that mount and configure the auth method.
func authMethodRequests(t *testing.T, v tpmVendor, addresses []string) []baotest.InitGroup {
	t.Helper()
	var audiences []string
	for _, address := range addresses {
		audience, err := attest.Audience(address, "", authMount)
		must.OK(t, err)
		audiences = append(audiences, audience)
	}
	role := func(name string, alwaysActivate bool) baotest.InitRequest {
		return baotest.InitRequest{Name: "role-" + name, Path: authMount + "/role/" + name, Data: map[string]any{
			"pcrs": []string{"0", "2", "4", "7"}, "always_activate": alwaysActivate, "way_in": "allow-list", "ek_classes": "virtual",
		}}
	}
	return []baotest.InitGroup{{Name: "tpm", Requests: []baotest.InitRequest{
		{Name: "enable", Path: "sys/" + authMount, Data: map[string]any{"type": "tpm", "plugin_version": pluginVersions[0]}},
		{Name: "config", Path: authMount + "/config", Data: map[string]any{"virtual_roots": v.pem(), "audiences": audiences}},
		role(roleKnown, false), role(roleActivate, true),
	}}}
}

// enrol creates a host that may use both roles.
func (cl *testCluster) enrol(name string) *testHost {
	cl.t.Helper()
	h := cl.vendor.newHost(cl.t, name)
	cl.write(authMount+"/host/"+name, map[string]any{
		"tpm_ids": []string{string(h.id)}, "roles": []string{roleKnown, roleActivate},
	})
	return h
}

// quarantine quarantines host, sending the request to the given node.
func (cl *testCluster) quarantine(node *baotest.Node, host string) {
	cl.t.Helper()
	_, err := node.Write(cl.t.Context(), authMount+"/host/"+host+"/quarantine", nil)
	must.OK(cl.t, err)
}

// ruleQuarantined is the rule that rejects the login of a quarantined host.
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

// client returns a client that tries the given nodes in order, or all nodes if none are given.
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

// mustLogin logs h in through the given nodes, and fails the test if that does not succeed.
func (cl *testCluster) mustLogin(h *testHost, role string, nodes ...*baotest.Node) {
	cl.t.Helper()
	if _, err := h.authenticate(cl.t.Context(), cl.client(nodes...), role); err != nil {
		cl.t.Fatalf("%s cannot log in: %v", h.name, err)
	}
}

// challenge requests a challenge from node, and fails the test on an error.
func (cl *testCluster) challenge(h *testHost, role string, node *baotest.Node) *attest.Challenge {
	cl.t.Helper()
	c, _, err := h.challenge(cl.t.Context(), cl.client(node), role)
	must.OK(cl.t, err)
	return c
}

// login submits the response to a challenge to the given node, which need not be the node that
// issued the challenge.
func (cl *testCluster) login(h *testHost, role string, c *attest.Challenge, target *baotest.Node) (err error) {
	cl.t.Helper()
	client := cl.client(target)
	node := client.Nodes()[0]
	ctx, cancel := context.WithTimeout(cl.t.Context(), 30*time.Second)
	defer cancel()
	// Retry on redirects. A standby that cannot reach the new leader yet redirects the request
	// without processing it.
	_ = wait.Poll(ctx, func(ctx context.Context) error {
		err = h.login(ctx, client, c, role, node)
		var baoErr *bao.Error
		if errors.As(err, &baoErr) && baoErr.Kind == bao.KindRedirect {
			return err
		}
		return nil
	})
	return err
}

// checkRejected checks that err is a rejection by the rule want. format and args describe the
// attempt.
func (cl *testCluster) checkRejected(err error, want attest.Rule, format string, args ...any) {
	cl.t.Helper()
	var e *bao.Error
	if !errors.As(err, &e) || e.Rule != want {
		cl.t.Errorf(format+": got %v, want a rejection by rule %s", append(args, err, want)...)
	}
}
