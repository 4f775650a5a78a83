// SPDX-License-Identifier: Apache-2.0

//go:build long

package admin_test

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

	"funlab.casa/omen/internal/operator/admin"
	"funlab.casa/omen/internal/operator/openbao"
	"funlab.casa/omen/internal/testutil/baotest"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/wait"
	"funlab.casa/omen/internal/util/errhint"
)

// rebuilt returns a plugin that has the same version as built[version], but other bytes.
func rebuilt(t *testing.T, suffix string) (p baotest.Plugin, checksum string) {
	t.Helper()
	p = built[version]
	binary, err := os.ReadFile(p.Binary)
	must.OK(t, err)
	binary = append(binary, suffix...)
	p.Binary = filepath.Join(t.TempDir(), p.File)
	must.OK(t, os.WriteFile(p.Binary, binary, 0o700))
	return p, fmt.Sprintf("%x", sha256.Sum256(binary))
}

// replaceBinary installs another build of the running version, and returns its checksum.
func (f *nodes) replaceBinary(suffix string, on ...*baotest.Node) string {
	f.t.Helper()
	p, checksum := rebuilt(f.t, suffix)
	for _, n := range on {
		_, err := n.Place(p)
		must.OK(f.t, err)
	}
	return checksum
}

func (f *nodes) restart(n *baotest.Node) {
	f.t.Helper()
	must.OK(f.t, n.Stop())
	must.OK(f.t, n.Start(f.t.Context()))
}

// pluginFindings returns the audit's findings about the plugin, a line for each.
func (f *nodes) pluginFindings() (text string) {
	f.t.Helper()
	bao := openbao.Open(f.t.Context())
	found := admin.Audit(bao, func(string) bool { return false })
	must.OK(f.t, bao.Err())
	for _, finding := range found.Findings {
		if finding.Kind == admin.KindPlugin {
			text += finding.Text + ": " + finding.Remedy + "\n"
		}
	}
	return text
}

// wantHealthy checks that every node runs the binary with this checksum, and that nothing is left to do.
func (f *nodes) wantHealthy(checksum string) {
	f.t.Helper()
	bao := f.server.Try()
	if lacking := bao.Nodes().Lacking(bao.Auth, checksum, 30*time.Second); len(lacking) > 0 {
		f.t.Fatalf("%s do not run %s", lacking, checksum)
	}
	if findings := f.pluginFindings(); findings != "" {
		f.t.Errorf("the audit still finds:\n%s", findings)
	}
	if steps := f.planned(here(f.Cluster)); steps != "" {
		f.t.Errorf("still to do:\n%s", steps)
	}
}

func (f *nodes) planned(setup admin.Setup) (steps string) {
	f.t.Helper()
	plan, err := look(f.server, setup)
	must.OK(f.t, err)
	for _, step := range plan.Steps {
		steps += step.Words + "\n"
	}
	return steps
}

func wantText(t *testing.T, text string, parts ...string) {
	t.Helper()
	for _, part := range parts {
		if !strings.Contains(text, part) {
			t.Fatalf("%q is missing from:\n%s", part, text)
		}
	}
}

// startInitialized starts a cluster with the plugin, and runs omen init.
func startInitialized(t *testing.T, count int) *nodes {
	t.Helper()
	c, server := start(t, count)
	f := &nodes{Cluster: c, t: t, server: server}
	for _, n := range c.Nodes {
		install(t, n, version)
	}
	f.goesOn()
	return f
}

func TestInitRepairsChangedPluginBinary(t *testing.T) {
	f := startInitialized(t, 1)
	node := f.Nodes[0]
	document := f.server.Fleet().Digest

	t.Log("before a restart")
	checksum := f.replaceBinary("a", node)
	wantText(t, f.pluginFindings(), "does not match its registered checksum", checksum, "omen init")
	wantText(t, f.planned(here(f.Cluster)), built[version].File+" with the SHA-256 "+checksum)
	f.goesOn()
	f.restart(node)
	f.wantHealthy(checksum)

	t.Log("after a restart, with the printed commands")
	checksum = f.replaceBinary("b", node)
	f.restart(node)
	wantText(t, f.pluginFindings(), "does not match its registered checksum", "cannot run the plugin")
	plan, err := look(f.server, here(f.Cluster))
	must.OK(t, err)
	script := strings.Join(plan.Commands(), "\n")
	wantText(t, script, "bao plugin deregister")
	if strings.Contains(script, "auth/tpm/") || strings.Contains(script, "pki") {
		t.Fatalf("the plan overwrites settings that it could not read:\n%s", script)
	}
	bao, err := baotest.FindBao()
	must.OK(t, err)
	if output, err := exec.Command("sh", "-ec", "PATH="+filepath.Dir(bao)+":$PATH\n"+script).CombinedOutput(); err != nil {
		t.Fatalf("%s\n%v: %s", script, err, output)
	}
	f.wantHealthy(checksum)

	t.Log("--plugin names a build that the node does not have")
	setup := here(f.Cluster)
	other, _ := rebuilt(t, "c")
	setup.Program = other.Binary
	_, err = initialize(f.server, setup)
	wantText(t, errhint.Of(err), "omen init", "--plugin FILE")
	f.restart(node)
	f.wantHealthy(checksum)

	t.Log("--plugin names the node's build, after a restart")
	checksum = f.replaceBinary("c", node)
	f.restart(node)
	_, err = initialize(f.server, setup)
	must.OK(t, err)
	f.wantHealthy(checksum)

	t.Log("the setup is incomplete as well")
	must.OK(t, deleteAt(f.server, "auth/tpm/role/omen"))
	checksum = f.replaceBinary("d", node)
	f.restart(node)
	f.wantRestAfterRepair("create the role omen")
	f.wantHealthy(checksum)

	t.Log("a newer version is installed after the restart")
	f.replaceBinary("e", node)
	f.restart(node)
	checksum, err = node.Place(built[later])
	must.OK(t, err)
	wantText(t, f.planned(here(f.Cluster)), "move auth/tpm from "+version+" to "+later, checksum)
	f.goesOn()
	f.wantHealthy(checksum)

	if got := f.server.Fleet().Digest; got != document {
		t.Errorf("the join document changed from %s to %s", document, got)
	}
}

// wantRestAfterRepair checks that a repair leaves a second plan with this step, which completes the setup.
func (f *nodes) wantRestAfterRepair(step string) {
	f.t.Helper()
	repair, err := look(f.server, here(f.Cluster))
	must.OK(f.t, err)
	must.OK(f.t, repair.Do())
	if repair.Rest == nil {
		f.t.Fatal("the repair has left no plan for the rest of the setup")
	}
	wantText(f.t, strings.Join(repair.Rest.Commands(), "\n"), step)
	must.OK(f.t, repair.Rest.Do())
}

func deleteAt(server *openbao.Client, path string) error {
	server = server.Try()
	server.Make(openbao.Delete(path))
	return server.Err()
}

func TestInitRemovesOnlyItsOwnLeftovers(t *testing.T) {
	f := startInitialized(t, 1)
	change(t, f.server, "sys/auth/tpm-trial", map[string]any{"type": "userpass"})
	if steps := f.planned(here(f.Cluster)); steps != "" {
		t.Errorf("with an operator's mount at auth/tpm-trial, the plan is:\n%s", steps)
	}
	must.OK(t, deleteAt(f.server, "sys/auth/tpm-trial"))

	checksum := f.replaceBinary("a", f.Nodes...)
	plan, err := look(f.server, here(f.Cluster))
	must.OK(t, err)
	plan.Steps = plan.Steps[:2] // interrupted with the temporary entry and the test mount in place
	must.OK(t, plan.Do())
	wantText(t, f.planned(here(f.Cluster)), "test mount of an interrupted run", "catalog entry of an interrupted run")
	f.goesOn()
	f.wantHealthy(checksum)
}

func TestInitRepairsChangedPluginBinaryInCluster(t *testing.T) {
	f := startInitialized(t, 3)
	leader, err := f.Leader(t.Context())
	must.OK(t, err)
	t.Setenv("BAO_ADDR", leader.Address)
	f.server, err = connect(t)
	must.OK(t, err)
	registered := f.server.CatalogEntry("tpm", version).SHA256

	t.Log("only the active node has the other build")
	checksum := f.replaceBinary("a", leader)
	f.stops("the plugin is not installed on")
	if got := f.server.CatalogEntry("tpm", version).SHA256; got != registered {
		t.Fatalf("%s was registered, which the standbys do not have", got)
	}

	t.Log("all nodes have it, and a standby has restarted")
	f.replaceBinary("a", f.Nodes...)
	standby := f.standby()
	f.catchUp(standby)
	f.restart(standby)
	f.goesOn()
	f.wantHealthy(checksum)
	change(t, f.server, "auth/tpm/role/omen", map[string]any{"token_ttl": "3m"})
	f.catchUp(standby) // it would die here without the plugin

	t.Log("a standby is down, and a newer version is installed")
	checksum = f.replaceBinary("b", f.Nodes...)
	for _, n := range f.Nodes {
		install(t, n, later)
	}
	must.OK(t, standby.Stop())
	f.awaitNodes(2)
	_, err = initialize(f.server, here(f.Cluster))
	wantText(t, fmt.Sprint(err), "the plugin is repaired", "only these answer")
	if lacking := f.server.Nodes().Lacking(f.server.Auth, checksum, 0); len(lacking) > 0 {
		t.Fatalf("%s were not repaired", lacking)
	}
	must.OK(t, standby.Start(t.Context()))
	f.goesOn()
	f.runs(later)
	if slices.ContainsFunc(f.Nodes, func(n *baotest.Node) bool { return !n.Running() }) {
		t.Error("a node has died")
	}
}

// awaitNodes waits until the active node lists this many nodes.
func (f *nodes) awaitNodes(count int) {
	f.t.Helper()
	ctx, cancel := context.WithTimeout(f.t.Context(), 2*time.Minute)
	defer cancel()
	must.OK(f.t, wait.Poll(ctx, func(context.Context) error {
		if listed := f.server.Try().Nodes(); len(listed) != count {
			return fmt.Errorf("the nodes are %s", listed)
		}
		return nil
	}))
}
