// SPDX-License-Identifier: Apache-2.0

package setup

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"funlab.casa/omen/internal/operator/openbao"
	"funlab.casa/omen/internal/operator/plan"
	"funlab.casa/omen/internal/operator/pluginbinary"
	"funlab.casa/omen/internal/util/errhint"
	"funlab.casa/omen/internal/util/termsafe"
)

const pluginDirHint = `on %s%s:
  install the package openbao-plugin-auth-tpm
  if OpenBao runs in a container, mount /usr/lib/openbao/plugins into it
  add this line to the server's configuration (in /etc/openbao/ or /etc/openbao.d/):
    plugin_directory = "/usr/lib/openbao/plugins"
  systemctl restart openbao.service
%sthen run the same command again`

// checkNodes discovers the nodes of the cluster, and records an error if any node has no plugin
// directory.
func (i *initializer) checkNodes() {
	i.server.Nodes = i.Bao.Nodes()
	i.Notes = append(i.Notes, i.server.Nodes.UncheckedNotes()...)
	unconfigured := i.server.Nodes.Filter(func(n *openbao.Node) bool { return n.PluginDir == "" })
	var order, unseal string
	if len(unconfigured) > 1 {
		order = ", one at a time in this order"
	}
	if s := i.server; s.Seal == "shamir" {
		unseal = fmt.Sprintf("  bao operator unseal, with %d of the %d key shares (no certificates are issued until then)\n", s.Threshold, s.Shares)
	}
	if len(unconfigured) > 0 {
		i.Bao.Failf(fmt.Sprintf(pluginDirHint, unconfigured, order, unseal), "OpenBao has no plugin directory, and reads that setting only when it starts")
	}
}

// planAuthMethod plans to mount or upgrade the auth method, so that every node runs the newest
// plugin.
func (i *initializer) planAuthMethod() {
	auth := i.Bao.AuthPath
	name := strings.TrimPrefix(i.Bao.AuthPath, "auth/")
	mounts := openbao.Get[openbao.Mounts](i.Bao, "sys/auth")
	mount, mounted := mounts[name+"/"]
	if !mounted {
		p := i.newerPlugin("")
		i.checkAllMembersRespond()
		i.planMount("enable the TPM auth method at "+auth+", and check that every node can run the plugin", auth, "Hosts log in with their TPMs", p)
		return
	}
	i.isMounted = true
	i.pluginName = mount.Type
	if !slices.Contains(openbao.PluginNames(), i.pluginName) {
		i.Bao.Failf("choose another path with --auth-path auth/NAME", "%s already exists and is a mount of type %s", auth, i.pluginName)
	}
	i.removeLeftovers(mounts[name+testMountSuffix+"/"])
	missing, err := i.server.Nodes.MissingPlugin(auth, "", 0)
	if err != nil {
		i.Bao.Fail(err)
		return
	}
	i.planPlugin(mount, missing)
	if len(missing) > 0 || i.HasDeferredSteps {
		i.deferRemainingSteps()
		return
	}
	published := i.Bao.Fleet()
	i.current = published.Document
	i.currentDigest = published.Digest
}

// planPlugin plans to upgrade the plugin of an existing mount. If there is no newer version, it
// plans to repair the current version instead. That means registering the checksum of a changed
// binary, and starting the plugin on the nodes where it is not running.
func (i *initializer) planPlugin(mount openbao.Mount, missing openbao.Nodes) {
	version := i.mountedVersion(mount)
	if i.canReplaceLostPlugin(mount, version, missing) {
		i.lostVersion = version
		i.Notef("the plugin %s is not installed, so you cannot roll back to it", version)
	}
	entry := i.catalogEntry(i.pluginName, version)
	changed := i.findChangedBinary(entry)
	current := cmp.Or(mount.RunningVersion, version)
	if entry == nil {
		// If the plugin is neither running nor registered, any version may replace it.
		current = mount.RunningVersion
	}

	// An upgrade needs every cluster member, but a standby whose binary has changed keeps crashing
	// until the checksum is repaired. So if a member is down, repair the checksum first.
	if changed != nil && i.hasMissingMembers() {
		i.Notef("some members of the cluster are unreachable. Install the same plugin binary on them before you start them")
		i.HasDeferredSteps = true // the remaining steps need to reach every node
	} else if p := i.newerPlugin(current); p.Version != "" {
		if changed != nil && p.Version != entry.Version {
			i.Notef("%s does not match its registered checksum, so you cannot roll back to %s", changed.Path, entry.Version)
		}
		i.planUpgrade(mount, p)
		return
	}

	switch {
	case changed != nil:
		repaired := i.repairChecksum(*entry, changed)
		i.planReload("reload the plugin on every node", pluginFromEntry(repaired))
	case len(missing) > 0:
		// A reload also stops the plugin on the healthy nodes, so first check that every node can
		// start it.
		if entry != nil && !entry.Declarative && len(missing) < len(i.server.Nodes) {
			i.planTestEntry(*entry)
		}
		i.planReload("load the plugin on "+missing.String(), plugin{Version: version})
	}
}

// mountedVersion returns the version under which the catalog lists the plugin of mount.
func (i *initializer) mountedVersion(mount openbao.Mount) string {
	if mount.Version != openbao.LatestVersion {
		return mount.Version
	}
	if mount.RunningVersion != "" {
		return mount.RunningVersion
	}
	return i.registeredPlugin().Version
}

// planUpgrade adds the steps that switch the mount to a registered plugin version.
func (i *initializer) planUpgrade(mount openbao.Mount, p plugin) {
	i.checkAllMembersRespond()
	i.planTestMount(p)
	from := cmp.Or(mount.RunningVersion, mount.Version, "an unversioned plugin")
	version := p.Version
	if mount.Version == openbao.LatestVersion {
		version = mount.Version // keep the operator's setting, which selects p at the reload
	}
	tune := openbao.Write("sys/"+i.Bao.AuthPath+"/tune", openbao.Fields{"plugin_version": version})
	step := i.Add("upgrade the plugin of "+i.Bao.AuthPath+" from "+from+" to "+p.Version, tune, i.reloadChange())
	step.Action = func(*openbao.Client) error {
		return i.awaitPlugin(i.Bao.AuthPath, p)
	}
}

// The path suffix and the description of the test mount. "omen init" uses them to recognize a test
// mount that an interrupted run has left behind.
const (
	testMountSuffix      = "-trial"
	testMountDescription = "A trial of omen init, which takes it away again"
)

// planTestMount adds the steps that create and remove a test mount, to check that every node can
// run a plugin. It returns the step that creates the mount.
func (i *initializer) planTestMount(p plugin) *plan.Step {
	mountPath := i.Bao.AuthPath + testMountSuffix
	step := i.planMount("check with a test mount that every node has the plugin", mountPath, testMountDescription, p)
	i.Add("remove the test mount", openbao.Delete("sys/"+mountPath))
	return step
}

// removeLeftovers plans to remove the test mount and the temporary catalog entry of an interrupted
// run. It keeps a mount that the operator has created at the same path.
func (i *initializer) removeLeftovers(testMount openbao.Mount) {
	if testMount.Description == testMountDescription {
		i.Add("remove the test mount of an interrupted run", openbao.Delete("sys/"+i.Bao.AuthPath+testMountSuffix))
	} else if testMount.Type == i.testEntryName() {
		return // the operator's mount uses the temporary entry
	}
	for _, p := range i.catalog() {
		if p.Type == "auth" && p.Name == i.testEntryName() {
			i.removeCatalogEntry("remove the temporary catalog entry of an interrupted run", p)
		}
	}
}

// mountTimeout is the maximum time to wait for a standby to pick up a new mount.
const mountTimeout = 15 * time.Second

// planMount adds the step that mounts the plugin. The step unmounts the plugin again if any node
// cannot run it, because that node would crash at the first write below the mount.
func (i *initializer) planMount(stepText, auth, description string, p plugin) *plan.Step {
	enable := openbao.Write("sys/"+auth, openbao.Fields{"type": p.Name, "plugin_version": p.Version, "description": description})
	step := i.Add(stepText)
	step.Script = []string{enable.String()}
	step.Action = func(bao *openbao.Client) error {
		if _, err := plan.ApplyAll(bao, enable); err != nil {
			return addChecksumHint(err)
		}
		err := i.awaitPlugin(auth, p)
		if err == nil {
			return nil
		}
		if _, unmountErr := plan.ApplyAll(bao.WithContext(context.WithoutCancel(bao.Context())), openbao.Delete("sys/"+auth)); unmountErr != nil {
			disable := termsafe.Command("bao", "auth", "disable", strings.TrimPrefix(auth, "auth/"))
			return fmt.Errorf(`%w. The mount could not be removed (%w). Run "%s" before anything is written to it`, err, unmountErr, disable)
		}
		return err
	}
	return step
}

// awaitPlugin returns an error unless every node soon runs the plugin for the auth method at auth.
func (i *initializer) awaitPlugin(auth string, p plugin) error {
	missing, err := i.server.Nodes.MissingPlugin(auth, p.SHA256, mountTimeout)
	if err != nil {
		return err
	}
	return i.notInstalledError(missing, p)
}

// notInstalledError returns the error for nodes that lack the plugin, or nil if nodes is empty.
func (i *initializer) notInstalledError(nodes openbao.Nodes, p plugin) error {
	if len(nodes) == 0 {
		return nil
	}
	return i.notInstalledAtError(nodes.String(), nodes, p)
}

// notInstalledAtError is like [initializer.notInstalledError], but also takes a description of the nodes.
func (i *initializer) notInstalledAtError(where string, nodes openbao.Nodes, p plugin) error {
	binary := pluginbinary.FilePrefix + p.Version
	if p.SHA256 != "" {
		binary += " with the SHA-256 " + p.SHA256
	}
	source := pluginbinary.PackagedPath(p.Version)
	if versionFromPath(i.opts.PluginPath) == p.Version {
		source = i.opts.PluginPath
	}
	return errhint.Errorf(pluginbinary.InstallHint(source, nodes)+`. Then run the same command again`,
		"the plugin is not installed on %s (%s)", where, binary)
}

// checkAllReachable records an error if omen cannot check a running node for the plugin. A node
// that uses plain HTTP gets only a note, because omen never queries such a node.
func (i *initializer) checkAllReachable() {
	if unreachable := i.server.Nodes.Filter(func(n *openbao.Node) bool { return n.ConnectErr != nil && !n.PlainHTTP() }); len(unreachable) > 0 && !i.opts.PluginInstalled {
		i.Bao.Failf(`run "omen init" on a machine that reaches the nodes over HTTPS, such as one of the nodes, with their CA in BAO_CACERT. Or install `+
			`the same version of the package openbao-plugin-auth-tpm on every node, and add --plugin-installed`,
			"cannot check whether the plugin is installed on %s, and a node without it would stop: %w", unreachable, unreachable[0].ConnectErr)
	}
}

// hasMissingMembers reports whether a member of the raft cluster is stopped or sealed.
func (i *initializer) hasMissingMembers() bool {
	return i.server.Storage == "raft" && len(i.Bao.RaftMembers()) > len(i.server.Nodes)
}

// checkAllMembersRespond records an error if any member of the cluster cannot be checked for the
// plugin.
func (i *initializer) checkAllMembersRespond() {
	i.checkAllReachable()
	if i.hasMissingMembers() {
		i.Bao.Failf("start or unseal the other nodes, wait a few seconds, and run the command again. "+
			"Every member of the raft configuration must respond",
			"the cluster has the nodes %s, but only these respond: %s", strings.Join(i.Bao.RaftMembers(), ", "), i.server.Nodes)
	}
}
