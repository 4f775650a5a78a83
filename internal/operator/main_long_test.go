// SPDX-License-Identifier: Apache-2.0

//go:build long

package operator_test

import (
	"context"
	"os"
	"testing"

	"funlab.casa/omen/internal/operator/openbao"
	"funlab.casa/omen/internal/operator/plan"
	"funlab.casa/omen/internal/operator/setup"
	"funlab.casa/omen/internal/testutil/baotest"
	"funlab.casa/omen/internal/testutil/must"
)

// The tests build the plugin from this source tree under two version numbers.
const baseVersion, nextVersion = "v0.2.0", "v0.2.1"

var builtPlugins = map[string]baotest.Plugin{} // keyed by version

// startCluster builds the plugins, starts a cluster that does not have them installed, and connects
// as an administrator.
func startCluster(t *testing.T, nodes int) (*baotest.Cluster, *openbao.Client) {
	t.Helper()
	for _, v := range []string{baseVersion, nextVersion} {
		plugin, err := baotest.BuildPlugin(t.Context(), t.TempDir(), v)
		must.OK(t, err)
		builtPlugins[v] = plugin
	}
	c, err := baotest.Start(t.Context(), baotest.Config{Nodes: nodes})
	must.OK(t, err)
	t.Cleanup(func() {
		for _, n := range c.Nodes {
			if t.Failed() {
				logNodeState(t, n)
			}
		}
		must.OK(t, c.Close())
	})
	root, err := c.Nodes[0].AdminClient()
	must.OK(t, err)
	t.Setenv("HOME", t.TempDir())
	t.Setenv("BAO_ADDR", c.Nodes[0].Address)
	t.Setenv("BAO_CACERT", c.CAFile)
	t.Setenv("BAO_TOKEN", root.Token())
	bao, err := connect(t)
	must.OK(t, err)
	return c, bao
}

// logNodeState logs how far a node has got in the Raft log, and the end of its server log.
func logNodeState(t *testing.T, n *baotest.Node) {
	t.Helper()
	if committed, applied, err := n.RaftIndex(context.WithoutCancel(t.Context())); err == nil {
		t.Logf("%s has applied %d of %d committed Raft entries", n.Name, applied, committed)
	}
	if text, err := os.ReadFile(n.LogFile()); err == nil {
		t.Logf("end of the log of %s:\n%s", n.Name, text[max(0, len(text)-3000):])
	}
}

// installPlugin copies a plugin binary into a node's plugin directory, as the plugin's package
// would.
func installPlugin(t *testing.T, n *baotest.Node, version string) {
	t.Helper()
	_, err := n.InstallPlugin(builtPlugins[version])
	must.OK(t, err)
}

// loopbackOptions returns options that name the cluster's loopback addresses, which "omen init"
// does not publish by default.
func loopbackOptions(c *baotest.Cluster) setup.InitOptions {
	return setup.InitOptions{Addresses: c.Addresses()}
}

func connect(t *testing.T) (*openbao.Client, error) {
	c := openbao.Connect(t.Context())
	c.AuthPath = openbao.DefaultAuthPath
	return c, c.Err()
}

func tryRead(c *openbao.Client, path string) (openbao.Fields, error) {
	c = c.Child()
	return c.Read(path), c.Err()
}

func planInit(c *openbao.Client, opts setup.InitOptions) (*plan.Plan, error) {
	p, _ := setup.Init(c.Child(), opts)
	return p, p.Err()
}

// runInit plans and executes "omen init", and returns the resulting join document.
func runInit(c *openbao.Client, opts setup.InitOptions) (openbao.Fleet, error) {
	c = c.Child()
	p, _ := setup.Init(c, opts)
	c.Fail(p.Execute())
	return c.Fleet(), c.Err()
}

func nodesMissingPlugin(c *openbao.Client) (addresses, notes []string, err error) {
	nodes := c.Nodes()
	missing, err := nodes.MissingPlugin(c.AuthPath, "", 0)
	if err != nil {
		return nil, nil, err
	}
	for _, n := range missing {
		addresses = append(addresses, n.Address)
	}
	return addresses, nodes.UncheckedNotes(), c.Err()
}
