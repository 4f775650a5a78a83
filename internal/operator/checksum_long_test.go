// SPDX-License-Identifier: Apache-2.0

//go:build long

package operator_test

import (
	"context"
	"crypto/sha256"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"funlab.casa/omen/internal/operator/audit"
	"funlab.casa/omen/internal/operator/openbao"
	"funlab.casa/omen/internal/operator/setup"
	"funlab.casa/omen/internal/testutil/baotest"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/wait"
	"funlab.casa/omen/internal/util/errhint"
)

// rebuildPlugin returns a plugin binary that has the version baseVersion but a different checksum.
func rebuildPlugin(t *testing.T, suffix string) (p baotest.Plugin, checksum string) {
	t.Helper()
	p = builtPlugins[baseVersion]
	binary, err := os.ReadFile(p.Binary)
	must.OK(t, err)
	binary = append(binary, suffix...)
	p.Binary = filepath.Join(t.TempDir(), p.FileName)
	must.OK(t, os.WriteFile(p.Binary, binary, 0o700))
	return p, fmt.Sprintf("%x", sha256.Sum256(binary))
}

// replaceBinary installs a different build of the running version on the given nodes, and returns
// its checksum.
func (c *testCluster) replaceBinary(suffix string, nodes ...*baotest.Node) string {
	c.t.Helper()
	p, checksum := rebuildPlugin(c.t, suffix)
	for _, n := range nodes {
		_, err := n.InstallPlugin(p)
		must.OK(c.t, err)
	}
	return checksum
}

func (c *testCluster) restart(n *baotest.Node) {
	c.t.Helper()
	must.OK(c.t, n.Stop())
	must.OK(c.t, n.Start(c.t.Context()))
}

// pluginFindings runs an audit and returns its findings about the plugin, one per line.
func (c *testCluster) pluginFindings() (text string) {
	c.t.Helper()
	bao := openbao.Open(c.t.Context())
	found := audit.Run(bao, func(string) bool { return false })
	must.OK(c.t, bao.Err())
	for _, finding := range found.Findings {
		if finding.Kind == audit.KindPlugin {
			text += finding.Text + ": " + finding.Hint + "\n"
		}
	}
	return text
}

// checkHealthy checks that every node runs the binary with the given checksum, that the audit has
// no plugin findings, and that "omen init" has nothing to do.
func (c *testCluster) checkHealthy(checksum string) {
	c.t.Helper()
	bao := c.client.Child()
	if missing := must.Get(bao.Nodes().MissingPlugin(bao.AuthPath, checksum, 30*time.Second))(c.t); len(missing) > 0 {
		c.t.Fatalf("%s do not run %s", missing, checksum)
	}
	if findings := c.pluginFindings(); findings != "" {
		c.t.Errorf("the audit still finds:\n%s", findings)
	}
	if steps := c.plannedSteps(loopbackOptions(c.Cluster)); steps != "" {
		c.t.Errorf("still to do:\n%s", steps)
	}
}

func (c *testCluster) plannedSteps(opts setup.InitOptions) (steps string) {
	c.t.Helper()
	plan, err := planInit(c.client, opts)
	must.OK(c.t, err)
	for _, step := range plan.Steps {
		steps += step.Description + "\n"
	}
	return steps
}

func checkContains(t *testing.T, text string, parts ...string) {
	t.Helper()
	for _, part := range parts {
		if !strings.Contains(text, part) {
			t.Fatalf("%q is missing from:\n%s", part, text)
		}
	}
}

// startInitialized starts a cluster with the plugin installed, and runs "omen init".
func startInitialized(t *testing.T, count int) *testCluster {
	t.Helper()
	c, server := startCluster(t, count)
	f := &testCluster{Cluster: c, t: t, client: server}
	for _, n := range c.Nodes {
		installPlugin(t, n, baseVersion)
	}
	f.checkInitSucceeds()
	return f
}

func TestInitRepairsChangedPluginBinary(t *testing.T) {
	f := startInitialized(t, 1)
	node := f.Nodes[0]
	document := f.client.Fleet().Digest

	t.Log("before a restart")
	checksum := f.replaceBinary("a", node)
	checkContains(t, f.pluginFindings(), "does not match its registered checksum", checksum, "omen init")
	checkContains(t, f.plannedSteps(loopbackOptions(f.Cluster)), builtPlugins[baseVersion].FileName+" with the SHA-256 "+checksum)
	f.checkInitSucceeds()
	f.restart(node)
	f.checkHealthy(checksum)

	t.Log("after a restart, with the printed commands")
	checksum = f.replaceBinary("b", node)
	f.restart(node)
	checkContains(t, f.pluginFindings(), "does not match its registered checksum", "cannot run the plugin")
	plan, err := planInit(f.client, loopbackOptions(f.Cluster))
	must.OK(t, err)
	script := strings.Join(plan.Commands(), "\n")
	checkContains(t, script, "bao plugin deregister")
	if strings.Contains(script, "auth/tpm/") || strings.Contains(script, "pki") {
		t.Fatalf("the plan overwrites settings that it could not read:\n%s", script)
	}
	baoPath, err := baotest.FindBao()
	must.OK(t, err)
	if output, err := exec.Command("sh", "-ec", "PATH="+filepath.Dir(baoPath)+":$PATH\n"+script).CombinedOutput(); err != nil {
		t.Fatalf("%s\n%v: %s", script, err, output)
	}
	f.checkHealthy(checksum)

	t.Log("--plugin names a build that the node does not have")
	opts := loopbackOptions(f.Cluster)
	other, _ := rebuildPlugin(t, "c")
	opts.PluginPath = other.Binary
	_, err = runInit(f.client, opts)
	checkContains(t, errhint.Of(err), "omen init", "--plugin FILE")
	f.restart(node)
	f.checkHealthy(checksum)

	t.Log("--plugin names the node's build, after a restart")
	checksum = f.replaceBinary("c", node)
	f.restart(node)
	_, err = runInit(f.client, opts)
	must.OK(t, err)
	f.checkHealthy(checksum)

	t.Log("the setup is incomplete as well")
	must.OK(t, deletePath(f.client, "auth/tpm/role/omen"))
	checksum = f.replaceBinary("d", node)
	f.restart(node)
	f.checkFollowUpAfterRepair("create the role omen")
	f.checkHealthy(checksum)

	t.Log("a newer version is installed after the restart")
	f.replaceBinary("e", node)
	f.restart(node)
	checksum, err = node.InstallPlugin(builtPlugins[nextVersion])
	must.OK(t, err)
	checkContains(t, f.plannedSteps(loopbackOptions(f.Cluster)), "upgrade the plugin of auth/tpm from "+baseVersion+" to "+nextVersion, checksum)
	f.checkInitSucceeds()
	f.checkHealthy(checksum)

	if got := f.client.Fleet().Digest; got != document {
		t.Errorf("the join document changed from %s to %s", document, got)
	}
}

// checkFollowUpAfterRepair checks that a repair produces a follow-up plan containing the given
// step, and executes that plan.
func (c *testCluster) checkFollowUpAfterRepair(step string) {
	c.t.Helper()
	repair, err := planInit(c.client, loopbackOptions(c.Cluster))
	must.OK(c.t, err)
	must.OK(c.t, repair.Execute())
	if repair.FollowUp == nil {
		c.t.Fatal("the repair has left no plan for the rest of the setup")
	}
	checkContains(c.t, strings.Join(repair.FollowUp.Commands(), "\n"), step)
	must.OK(c.t, repair.FollowUp.Execute())
}

func deletePath(server *openbao.Client, path string) error {
	server = server.Child()
	server.Apply(openbao.Delete(path))
	return server.Err()
}

func TestInitCleansUpInterruptedRun(t *testing.T) {
	f := startInitialized(t, 1)
	mustWrite(t, f.client, "sys/auth/tpm-trial", map[string]any{"type": "userpass"})
	if steps := f.plannedSteps(loopbackOptions(f.Cluster)); steps != "" {
		t.Errorf("with an operator's mount at auth/tpm-trial, the plan is:\n%s", steps)
	}
	must.OK(t, deletePath(f.client, "sys/auth/tpm-trial"))

	checksum := f.replaceBinary("a", f.Nodes...)
	plan, err := planInit(f.client, loopbackOptions(f.Cluster))
	must.OK(t, err)
	// Simulate an interruption that leaves the temporary catalog entry and the test mount behind.
	plan.Steps = plan.Steps[:2]
	must.OK(t, plan.Execute())
	checkContains(t, f.plannedSteps(loopbackOptions(f.Cluster)), "test mount of an interrupted run", "catalog entry of an interrupted run")
	f.checkInitSucceeds()
	f.checkHealthy(checksum)
}

func TestInitRepairsChangedPluginBinaryInCluster(t *testing.T) {
	f := startInitialized(t, 3)
	leader, err := f.Leader(t.Context())
	must.OK(t, err)
	f.connectTo(leader)
	registered := f.client.CatalogEntry("tpm", baseVersion).SHA256

	t.Log("only the active node has the other build")
	checksum := f.replaceBinary("a", leader)
	f.checkInitFails("the plugin is not installed on")
	if got := f.client.CatalogEntry("tpm", baseVersion).SHA256; got != registered {
		t.Fatalf("%s was registered, which the standbys do not have", got)
	}

	t.Log("all nodes have it, and a standby has restarted")
	f.replaceBinary("a", f.Nodes...)
	standby := f.standby()
	f.waitForReplication(standby)
	f.restart(standby)
	f.checkInitSucceeds()
	f.checkHealthy(checksum)
	mustWrite(t, f.client, "auth/tpm/role/omen", map[string]any{"token_ttl": "3m"})
	f.waitForReplication(standby) // a standby without the plugin would crash here

	t.Log("a standby is down, and a newer version is installed")
	checksum = f.replaceBinary("b", f.Nodes...)
	for _, n := range f.Nodes {
		installPlugin(t, n, nextVersion)
	}
	must.OK(t, standby.Stop())
	f.waitForNodeCount(2)
	_, err = runInit(f.client, loopbackOptions(f.Cluster))
	checkContains(t, fmt.Sprint(err), "the plugin is repaired", "only these respond")
	if missing := must.Get(f.client.Nodes().MissingPlugin(f.client.AuthPath, checksum, 0))(t); len(missing) > 0 {
		t.Fatalf("%s were not repaired", missing)
	}
	must.OK(t, standby.Start(t.Context()))
	// The standby responds with its old data until the leader's replication backoff ends, which can
	// take ten seconds. An upgrade that starts earlier may time out waiting for the standby.
	f.waitForNodeCount(3)
	if missing := must.Get(f.client.Nodes().MissingPlugin(f.client.AuthPath, checksum, time.Minute))(t); len(missing) > 0 {
		t.Fatalf("%s did not pick up the repair", missing)
	}
	f.checkInitSucceeds()
	f.checkRunningVersion(nextVersion)
	if slices.ContainsFunc(f.Nodes, func(n *baotest.Node) bool { return !n.Running() }) {
		t.Error("a node has died")
	}
}

// waitForNodeCount waits until the active node lists the given number of nodes.
func (c *testCluster) waitForNodeCount(count int) {
	c.t.Helper()
	wait.ForSuccess(c.t, 2*time.Minute, func(context.Context) error {
		if listed := c.client.Child().Nodes(); len(listed) != count {
			return fmt.Errorf("the nodes are %s", listed)
		}
		return nil
	})
}

func TestPluginDeclaredWithoutChecksumIsHealthy(t *testing.T) {
	c, server := startCluster(t, 1)
	installPlugin(t, c.Nodes[0], baseVersion)
	reconfigure(t, c.Nodes[0], func(config string) string {
		return config + fmt.Sprintf("\nplugin \"auth\" \"tpm\" {\ncommand = %q\nversion = %q\n}\n", "openbao-plugin-auth-tpm-"+baseVersion, baseVersion) + "plugin_auto_register = true\n"
	})
	wait.For(t, time.Minute, "the declared plugin", func() bool { return server.Child().CatalogEntry("tpm", baseVersion) != nil })
	for range 2 {
		must.Get(runInit(server, loopbackOptions(c)))(t)
	}
	bao := openbao.Open(t.Context())
	result := audit.Run(bao, func(string) bool { return false })
	must.OK(t, bao.Err())
	if text := fmt.Sprint(result); !strings.Contains(text, "no checksum is pinned") || strings.Contains(text, "skipped") || strings.Contains(text, "no host can log in") {
		t.Error(text)
	}
}

// A server to which a snapshot was restored is in the same state.
func TestInitReplacesLostPluginWithNewerOne(t *testing.T) {
	f := startInitialized(t, 1)
	node := f.Nodes[0]
	must.OK(t, node.Stop())
	must.OK(t, os.Remove(filepath.Join(node.PluginDir(), builtPlugins[baseVersion].FileName)))
	must.OK(t, node.Start(t.Context()))
	must.Get(f.WaitForLeader(t.Context(), time.Time{}))(t)
	f.checkInitFails("the plugin is not installed on")

	installPlugin(t, node, nextVersion)
	f.checkInitSucceeds()
	if got := openbao.Get[openbao.Mounts](f.client, "sys/auth")["tpm/"].RunningVersion; got != nextVersion {
		t.Errorf("the mount runs the plugin %q", got)
	}
}
