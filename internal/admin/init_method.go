// SPDX-License-Identifier: Apache-2.0

package admin

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"funlab.casa/omen/install/remedy"
	"funlab.casa/omen/internal/openbao"
	"funlab.casa/omen/internal/plain"
)

const folderHint = `on %s%s:
  install the package openbao-plugin-auth-tpm
  add this line to the server's configuration (/etc/openbao/openbao.hcl by default):
    plugin_directory = "/usr/lib/openbao/plugins"
  systemctl restart openbao.service
%sthen run omen init again`

// checkNodes finds the nodes, and refuses those that have no folder for plugins.
func (i *initializer) checkNodes() {
	i.server.Nodes = i.bao.Nodes()
	i.Notes = i.server.Nodes.Unchecked()
	without := i.server.Nodes.Where(func(n *openbao.Node) bool { return n.Folder == "" })
	var order, unseal string
	if len(without) > 1 {
		order = ", one after the other in this order"
	}
	if s := i.server; s.Seal == "shamir" {
		unseal = fmt.Sprintf("  bao operator unseal, with %d of the %d shares: until then no certificates are issued\n", s.Threshold, s.Shares)
	}
	if len(without) > 0 {
		i.bao.Failf(fmt.Sprintf(folderHint, without, order, unseal), "OpenBao has no plugin directory, and only reads that setting at its start")
	}
}

// planMethod mounts the newest plugin, and has every node run it.
func (i *initializer) planMethod() {
	auth, name := i.bao.Auth, strings.TrimPrefix(i.bao.Auth, "auth/")
	mounts := openbao.Get[openbao.Mounts](i.bao, "sys/auth")
	mount, mounted := mounts[name+"/"]
	if !mounted {
		i.mount("mount it at "+auth+", and check that every node can run it", auth, "Hosts log in with their TPMs", i.newerPlugin(""))
		return
	}
	if i.kind = mount.Type; !slices.Contains(openbao.MethodTypes(), i.kind) {
		i.bao.Failf("choose another path: --auth-path auth/NAME", "%s already exists and is a mount of type %s", auth, i.kind)
	}
	reload := openbao.Write("sys/plugins/reload/backend", openbao.Fields{"plugin": i.kind, "scope": "global"})
	if lacking := i.server.Nodes.Lacking(auth, "", 0); len(lacking) > 0 {
		i.add("have "+lacking.String()+" load the plugin", reload).then = func(*openbao.Client) error {
			return notInstalled(i.server.Nodes.Lacking(auth, "", mountDelay), mount.Version)
		}
	}
	trial := auth + "-trial"
	if _, left := mounts[name+"-trial/"]; left {
		i.add("remove the test mount of an interrupted run", openbao.Delete("sys/"+trial))
	}
	if p := i.newerPlugin(mount.RunningVersion); p.Version != "" {
		i.mount("check with a test mount that every node has the plugin", trial, "A trial of omen init, which takes it away again", p)
		i.add("remove the test mount", openbao.Delete("sys/"+trial))
		i.add("move "+auth+" from "+mount.RunningVersion+" to it", openbao.Write("sys/"+auth+"/tune", openbao.Fields{"plugin_version": p.Version}), reload)
	}
	i.current = i.bao.Fleet().Document
}

// mountDelay is how long a standby may take to learn of a mount.
const mountDelay = 15 * time.Second

// mount mounts the plugin. It unmounts it again if a node cannot run it: that node would stop at
// the first write below the mount.
func (i *initializer) mount(words, auth, description string, p plugin) {
	i.checkAllAnswer()
	step := i.add(words, openbao.Write("sys/"+auth, openbao.Fields{"type": i.kind, "plugin_version": p.Version, "description": description}))
	step.then = func(bao *openbao.Client) error {
		err := notInstalled(i.server.Nodes.Lacking(auth, p.SHA256, mountDelay), p.Version)
		if err == nil {
			return nil
		}
		if _, kept := makeAll(bao.With(context.WithoutCancel(bao.Context())), openbao.Delete("sys/"+auth)); kept != nil {
			disable := plain.Command("bao", "auth", "disable", strings.TrimPrefix(auth, "auth/"))
			return fmt.Errorf("%w; run %s before anything is written there: %w", err, disable, kept)
		}
		return err
	}
}

const installHint = "install the package openbao-plugin-auth-tpm there, in the same version as on the other nodes, then run omen init"

// notInstalled returns the error for nodes that lack the plugin, or nil if there are none.
func notInstalled(nodes openbao.Nodes, version string) error {
	if len(nodes) == 0 {
		return nil
	}
	return remedy.Errorf(installHint+" again", "the plugin is not installed on %s (%s)", nodes, pluginFile+version)
}

// checkAllAnswer refuses a cluster with a member that cannot be asked whether it has the plugin.
// One with plain http can never be asked, so it only gets a note.
func (i *initializer) checkAllAnswer() {
	if away := i.server.Nodes.Where(func(n *openbao.Node) bool { return n.Away != nil && !n.PlainHTTP() }); len(away) > 0 && !i.setup.Installed {
		i.bao.Failf("run omen init on a machine that reaches them by https, such as one of the nodes, with their CA in BAO_CACERT. Or install "+
			"the package openbao-plugin-auth-tpm on every node, in the same version, and run omen init --plugin-installed",
			"cannot ask %s whether the plugin is installed there, and a node without it would stop: %w", away, away[0].Away)
	}
	if i.server.Storage != "raft" {
		return
	}
	if members := i.bao.Members(); len(members) > len(i.server.Nodes) {
		i.bao.Failf("start or unseal the others, and run it again: a node that has just started is listed after some seconds. "+
			"Remove one that is gone for good: bao operator raft remove-peer NODE",
			"the cluster has the nodes %s, but only these answer: %s", strings.Join(members, ", "), i.server.Nodes)
	}
}
