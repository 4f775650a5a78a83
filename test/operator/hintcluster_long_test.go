// SPDX-License-Identifier: Apache-2.0

//go:build long

package operator

import (
	"context"
	"errors"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"funlab.casa/omen/internal/testutil/baotest"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/wait"
)

// eventually types a line until it says these words: OpenBao learns of its nodes within seconds.
func eventually(t *testing.T, line, words string) (said *answer) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), 3*time.Minute)
	defer cancel()
	must.OK(t, wait.Poll(ctx, func(context.Context) error {
		if said = atShell(t, line); !strings.Contains(said.out+said.errors, words) {
			return errors.New(line + " does not say " + words + ":\n" + said.out + said.errors)
		}
		return nil
	}))
	return said.from(words)
}

// The hints of omen init lead through what can be wrong with the nodes of a cluster.
func TestHintsForCluster(t *testing.T) {
	ctx := t.Context()
	plugin, err := baotest.BuildPlugin(ctx, t.TempDir(), "v0.2.0")
	must.OK(t, err)
	c, err := baotest.Start(ctx, baotest.Config{})
	must.OK(t, err)
	t.Cleanup(func() { must.OK(t, c.Close()) })
	leader, err := c.Leader(ctx)
	must.OK(t, err)
	standbys, err := c.Standbys(ctx)
	must.OK(t, err)
	admin, err := leader.Admin()
	must.OK(t, err)
	for name, value := range map[string]string{"BAO_ADDR": leader.Address, "BAO_CACERT": c.CAFile, "BAO_TOKEN": admin.Token()} {
		t.Setenv(name, value)
	}
	options := " -y --address " + leader.Address
	withOptions := []string{"omen init", "omen init" + options}
	_, err = leader.Place(plugin)
	must.OK(t, err)

	t.Log("a node is gone for good")
	must.OK(t, standbys[1].Stop())
	eventually(t, "omen init"+options+" --commands", "only these answer").follow("bao operator raft", "NODE", standbys[1].Name).ends(0)

	t.Log("a node lacks the plugin, and the operator may not unmount it")
	atShell(t, "bao policy write no-delete "+saved(t, `path "*" { capabilities = ["create", "read", "update", "list", "sudo"] }`)).ends(0)
	token := atShell(t, "bao token create -field=token -policy=no-delete").out
	lacking := eventually(t, "BAO_TOKEN="+token+" omen init"+options, "the plugin is not installed on")
	lacking.follow("bao auth disable").ends(0)
	atShell(t, "bao auth list").lacks("tpm/")
	_, err = standbys[0].Place(plugin)
	must.OK(t, err)
	lacking.follow("omen init", withOptions...).ends(0)
	says(t, "join-line nginx").ends(0)

	t.Log("the operator's machine reaches only a load balancer")
	atShell(t, "bao auth disable tpm").ends(0)
	afar := atWorkstation(t, "omen init"+options)
	afar.ends(4, "connection refused", "run omen init on a machine that reaches them")
	afar.from("hint:").follow("omen init", withOptions...).ends(0, "check that every node can run it")
	says(t, "join-line nginx").ends(0)
	atShell(t, "bao auth disable tpm").ends(0)
	atWorkstation(t, afar.command("omen init --plugin-installed")+" -y --address $BAO_ADDR").ends(0)
	says(t, "join-line nginx").ends(0)

	t.Log("a node names an address with plain http")
	atShell(t, "bao auth disable tpm").ends(0)
	must.OK(t, standbys[0].Stop())
	config := filepath.Join(filepath.Dir(standbys[0].PluginFolder()), "node.hcl")
	atShell(t, `sed -i '/^api_addr/s/https/http/' `+config).ends(0)
	must.OK(t, standbys[0].Start(ctx))
	eventually(t, "omen init"+options+" --commands", "is not checked")
	atShell(t, "omen init"+options).ends(0, "is not checked")
	says(t, "join-line nginx").ends(0)
}
