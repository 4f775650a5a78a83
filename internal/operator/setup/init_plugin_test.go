// SPDX-License-Identifier: Apache-2.0

package setup

import (
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"testing"

	"funlab.casa/omen/internal/operator/openbao"
	"funlab.casa/omen/internal/operator/pluginbinary"
	"funlab.casa/omen/internal/testutil/baostub"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/proxy"
)

const (
	upgrades = "sys/auth/tpm/tune plugin_version=v0.3.0"
	reloads  = "sys/plugins/reload/backend"
)

func unmountAuthMethod(f *initFixture) {
	clear(f.auth)
	f.opts.Addresses = []string{f.Server.URL}
}

func installNewerPlugin(f *initFixture) { f.install(f.pluginDir, "v0.3.0", "new") }

func replaceBinary(f *initFixture) { f.install(f.pluginDir, "v0.2.0", "new") }

func unloadPlugin(f *initFixture) { f.Set("sys/auth/tpm", openbao.Mount{RunningDigest: "n/a"}) }

// addUnreachableNode adds a node with the first node's address, so that omen can reach neither directly.
func addUnreachableNode(f *initFixture) {
	f.nodes = append(f.nodes, &openbao.Node{APIAddress: f.Server.URL})
}

func addStoppedMember(f *initFixture) {
	f.status.Storage = "raft"
	f.Set("sys/storage/raft/configuration", openbao.Fields{"config": openbao.Fields{"servers": []openbao.Fields{{"node_id": "a"}, {"node_id": "b"}}}})
}

func TestInitMountsPluginOnlyIfAllNodesRespond(t *testing.T) {
	initCases{
		"all respond":      {nil, "bao write sys/auth/tpm ", ""},
		"unreachable node": {addUnreachableNode, "a node without it would stop", ""},
		"stopped member":   {addStoppedMember, "only these respond", ""},
		"unknown members":  {func(f *initFixture) { f.status.Storage = "raft" }, "does not list the members", ""},
		"changed binary":   {replaceBinary, "register the plugin v0.2.0 again", ""},
		"no plugin": {func(f *initFixture) {
			f.catalog = nil
			f.pluginDir = f.t.TempDir()
		}, "is not registered", ""},
	}.run(t, unmountAuthMethod)
}

func TestInitUpgradesPluginSafely(t *testing.T) {
	initCases{
		"newer binary":     {nil, upgrades, ""},
		"unreachable node": {addUnreachableNode, "a node without it would stop", ""},
		"operator confirms the installation": {func(f *initFixture) {
			addUnreachableNode(f)
			f.opts.PluginInstalled = true
		}, upgrades, ""},
		"stopped member":         {addStoppedMember, "only these respond", ""},
		"declared plugin":        {func(f *initFixture) { f.entry.Declarative = true }, noSteps, ""},
		"even newer plugin runs": {func(f *initFixture) { f.auth["tpm/"] = openbao.Mount{Type: "tpm", RunningVersion: "v0.4.0"} }, noSteps, ""},
		"even newer binary":      {func(f *initFixture) { f.install(f.pluginDir, "v0.10.0", "newest") }, "plugin_version=v0.10.0", upgrades},
		"registered already": {func(f *initFixture) {
			f.catalog = slices.Insert(f.catalog, 0, plugin{Type: "auth", Name: "tpm", Version: "v0.3.0"})
		}, upgrades, "register the plugin"},
		"other plugins": {func(f *initFixture) {
			must.OK(f.t, os.WriteFile(filepath.Join(f.pluginDir, "v9.0.0"), nil, 0o600))
			f.catalog = append(f.catalog,
				plugin{Type: "auth", Name: "other", Version: "v9.0.0"},
				plugin{Type: "auth", Name: "openbao-plugin-auth-tpm", Version: "v9.0.0"},
				plugin{Type: "secret", Name: "tpm", Version: "v9.0.0"},
				plugin{Type: "auth", Name: "tpm", Version: "v9.0.0", Builtin: true})
		}, upgrades, "v9"},
		"misnamed copy": {func(f *initFixture) { f.opts.PluginPath = f.install(f.pluginDir, "latest", "new") }, "must be named", ""},
		"missing copy":  {func(f *initFixture) { f.opts.PluginPath = filepath.Join(f.pluginDir, pluginbinary.FilePrefix+"v0.4.0") }, "read the plugin binary", ""},
		"unreadable catalog": {func(f *initFixture) {
			f.entry.Name = ""
			f.Set(openbao.CatalogPath+"tpm", baostub.Broken())
		}, "storage failed", ""},
	}.run(t, installNewerPlugin)
}

func TestInitReplacesLostPluginUnlessItMayBeDeclared(t *testing.T) {
	const refused = "the plugin is not installed on"
	lose := func(f *initFixture, file string) {
		f.entry.Name = ""
		f.Set(openbao.CatalogPath+"tpm", baostub.Failure{Status: http.StatusInternalServerError, Message: "error while validating the command path: lstat " + file + ": no such file"})
	}
	initCases{
		"newer binary":    {installNewerPlugin, upgrades, ""},
		"no newer binary": {nil, refused, ""},
		"lost after the start": {func(f *initFixture) {
			installNewerPlugin(f)
			f.auth["tpm/"] = openbao.Mount{Type: "tpm", Version: "v0.2.0", RunningVersion: "v0.2.0"}
		}, refused, ""},
		"OCI image": {func(f *initFixture) {
			installNewerPlugin(f)
			lose(f, ".oci-cache")
		}, refused, ""},
	}.run(t, func(f *initFixture) {
		f.auth["tpm/"] = openbao.Mount{Type: "tpm", Version: "v0.2.0"}
		unloadPlugin(f)
		lose(f, pluginbinary.FilePrefix+"v0.2.0")
	})
}

func TestInitAcceptsLatestAsPluginVersion(t *testing.T) {
	initCases{
		"complete setup": {nil, noSteps, ""},
		"newer binary":   {installNewerPlugin, "from v0.2.0 to v0.3.0", upgrades},
		"changed binary": {replaceBinary, "register the plugin v0.2.0 again", ""},
		"plugin is not running": {func(f *initFixture) {
			f.auth["tpm/"] = openbao.Mount{Type: "tpm", Version: "latest"}
			unloadPlugin(f)
		}, reloads, "upgrade"},
	}.run(t, func(f *initFixture) {
		f.auth["tpm/"] = openbao.Mount{Type: "tpm", Version: "latest", RunningVersion: "v0.2.0"}
	})
}

func TestInitRepairsChecksumSafely(t *testing.T) {
	initCases{
		"changed binary":   {nil, reloads, ""},
		"declared plugin":  {func(f *initFixture) { f.entry.Declarative = true }, "configuration declares", ""},
		"unreachable node": {addUnreachableNode, "a node without it would stop", ""},
		"stopped member": {func(f *initFixture) {
			addStoppedMember(f)
			installNewerPlugin(f)
			f.opts.Keylime = true
		}, "check that the rest", "Keylime"},
		"no pinned checksum": {func(f *initFixture) {
			f.entry.SHA256 = ""
			f.opts.PluginPath = f.install(f.t.TempDir(), "v0.2.0", "copy")
		}, noSteps, ""},
		"matching copy":            {func(f *initFixture) { f.opts.PluginPath = f.install(f.t.TempDir(), "v0.2.0", "old") }, noSteps, ""},
		"changed copy":             {func(f *initFixture) { f.opts.PluginPath = f.install(f.t.TempDir(), "v0.2.0", "copy") }, checksum("copy"), ""},
		"copy of an older version": {func(f *initFixture) { f.opts.PluginPath = f.install(f.t.TempDir(), "v0.1.0", "copy") }, reloads, checksum("copy")},
	}.run(t, replaceBinary)
}

func TestInitTestsBinaryBeforeReloadingWorkingNodes(t *testing.T) {
	// Omen assumes that a node which forwards its requests runs the plugin.
	addWorkingNode := func(f *initFixture) {
		node := proxy.ServeTLS(f.t, http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
			json.NewEncoder(w).Encode(openbao.Fields{"data": openbao.Fields{"plugin_directory": f.pluginDir, "disable_standby_reads": true}})
		}))
		f.nodes = append(f.nodes, &openbao.Node{APIAddress: node.URL})
	}
	initCases{
		"no node works":    {nil, reloads, "tpm-trial"},
		"other steps wait": {func(f *initFixture) { f.opts.Keylime = true }, "check that the rest", "Keylime"},
		"one node works":   {addWorkingNode, "tpm-trial", ""},
		"declared plugin": {func(f *initFixture) {
			addWorkingNode(f)
			f.entry.Declarative = true
		}, reloads, "tpm-trial"},
	}.run(t, unloadPlugin)
}

func TestInitRemovesOnlyItsOwnLeftovers(t *testing.T) {
	initCases{
		"catalog entry":         {nil, "deregister -version=v0.2.0 auth tpm-trial", "bao delete"},
		"test mount":            {func(f *initFixture) { f.auth["tpm-trial/"] = openbao.Mount{Description: testMountDescription} }, "bao delete sys/auth/tpm-trial", ""},
		"mount of the operator": {func(f *initFixture) { f.auth["tpm-trial/"] = openbao.Mount{Type: "tpm-trial"} }, noSteps, ""},
		"secrets plugin":        {func(f *initFixture) { f.catalog[1].Type = "secret" }, noSteps, ""},
	}.run(t, func(f *initFixture) {
		f.catalog = append(f.catalog, plugin{Type: "auth", Name: "tpm-trial", Version: "v0.2.0"})
	})
}

func TestInitReloadsOnlyAfterTestMountWorks(t *testing.T) {
	const unmounts, deregisters = "DELETE sys/auth/tpm-trial \n", "DELETE sys/plugins/catalog/auth/tpm-trial \n"
	for name, tc := range (initCases{
		"works":                 {func(*initFixture) {}, reloads, ""},
		"mount is removed once": {func(*initFixture) {}, unmounts + deregisters, unmounts + unmounts},
		"registration fails":    {func(f *initFixture) { f.Set("PUT sys/plugins/catalog/auth/tpm-trial", baostub.Broken()) }, "storage failed", "PUT sys/auth"},
		"mounting fails":        {func(f *initFixture) { f.Set("PUT sys/auth/tpm-trial", baostub.Broken()) }, deregisters, unmounts},
		"reload fails":          {func(f *initFixture) { f.Set("PUT "+reloads, baostub.Broken()) }, "storage failed", ""},
		"node runs another binary": {func(f *initFixture) {
			polls := 0
			f.Set("sys/auth/tpm-trial", func() any {
				polls++
				if polls > 1 {
					f.Client.Fail(errors.New("interrupted")) // ends the wait for the node
				}
				return openbao.Mount{RunningDigest: checksum("old")}
			})
		}, unmounts + deregisters, reloads},
	}) {
		t.Run(name, func(t *testing.T) {
			f := newInitFixture(t)
			replaceBinary(f)
			f.Set("sys/auth/tpm", openbao.Mount{RunningDigest: checksum("new")})
			f.Set("sys/auth/tpm-trial", openbao.Mount{RunningDigest: checksum("new")})
			tc.change(f)
			err := f.plan().Execute()
			baostub.CheckText(t, fmt.Sprintf("%s\n%v", f.Written(), err), tc.want, tc.unwanted)
		})
	}
}
