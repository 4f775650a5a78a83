// SPDX-License-Identifier: Apache-2.0

package admin

import (
	"cmp"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"funlab.casa/omen/internal/operator/openbao"
)

// pluginFile is the name of the plugin's program, without its version.
const pluginFile = "openbao-plugin-auth-tpm-"

// plugin is an entry of OpenBao's catalogue.
type plugin struct {
	Type, Name, Version, SHA256 string
	Builtin                     bool
}

func pluginOf(entry openbao.CatalogEntry) plugin {
	return plugin{Name: entry.Name, Version: entry.Version, SHA256: entry.SHA256}
}

// newerPlugin returns the newest plugin, and registers it if OpenBao does not know it. The
// result is empty if it is not newer than the running version.
func (i *initializer) newerPlugin(running string) (none plugin) {
	known, path := i.registeredPlugin(), i.localPlugin()
	i.kind = cmp.Or(i.kind, known.Name, "tpm")
	switch local := versionOf(path); {
	case older(known.Version, local) && older(running, local):
		if !i.isDeclared(known) {
			return i.register(path)
		}
		// A registered version would keep the servers from starting once it is declared too.
		i.note("a newer plugin is installed, but the servers' configuration declares the old one: declare the newer one on every node")
	case older(running, known.Version):
		entry := i.bao.CatalogEntry(known.Name, known.Version)
		if changed := i.changedBinary(entry); changed != nil {
			return pluginOf(i.repairChecksum(*entry, changed))
		}
		return known
	case running == "":
		i.bao.Failf("install the package openbao-plugin-auth-tpm on every node and run omen init on one of "+
			"them, or name a copy of the binary: --plugin FILE",
			"OpenBao does not know the plugin, and its binary is not in %s on this machine", i.server.Nodes[0].Folder)
	}
	return none
}

// isDeclared reports whether a plugin comes from the servers' configuration.
func (i *initializer) isDeclared(p plugin) bool {
	if p.Version == "" {
		return false
	}
	entry := i.bao.CatalogEntry(p.Name, p.Version)
	return entry != nil && entry.Declarative
}

// catalog returns all entries of OpenBao's plugin catalog.
func (i *initializer) catalog() []plugin {
	return openbao.Get[struct{ Detailed []plugin }](i.bao.In(""), "sys/plugins/catalog").Detailed
}

// registeredPlugin returns the newest version in the catalogue, under the name that the mount
// uses. Without a mount, either name counts.
func (i *initializer) registeredPlugin() (newest plugin) {
	for _, p := range i.catalog() {
		ours := p.Name == i.kind || i.kind == "" && slices.Contains(openbao.MethodTypes(), p.Name)
		if ours && p.Type == "auth" && !p.Builtin && (newest.Name == "" || older(newest.Version, p.Version)) {
			newest = p
		}
	}
	return newest
}

// localPlugin returns the path of the named program, or else of the newest one in this machine's
// folder for plugins.
func (i *initializer) localPlugin() (newest string) {
	if path := i.setup.Program; path != "" {
		if !strings.HasPrefix(filepath.Base(path), pluginFile+"v") {
			i.bao.Failf("", "%s must be named %sVERSION", path, pluginFile)
		}
		return path
	}
	for _, directory := range pluginDirectories(i.server.Nodes) {
		files, err := os.ReadDir(directory)
		if err != nil && !errors.Is(err, os.ErrNotExist) {
			i.note("cannot look for a newer plugin: %v", err)
		}
		for _, file := range files {
			if strings.HasPrefix(file.Name(), pluginFile+"v") && older(versionOf(newest), versionOf(file.Name())) {
				newest = filepath.Join(directory, file.Name())
			}
		}
	}
	return newest
}

func versionOf(path string) string { return strings.TrimPrefix(filepath.Base(path), pluginFile) }

// register adds a binary to the catalog as a new version.
func (i *initializer) register(path string) plugin {
	binary, err := readBinary(path)
	i.bao.To("read the plugin binary").Fail(err)
	entry := openbao.CatalogEntry{Name: i.kind, Version: versionOf(path), SHA256: binary.sha256, Command: filepath.Base(path)}
	i.addEntry(fmt.Sprintf("register the plugin %s (SHA-256 %s)", entry.Version, entry.SHA256), entry)
	return pluginOf(entry)
}

// addEntry adds a step that writes a catalog entry.
func (i *initializer) addEntry(words string, entry openbao.CatalogEntry) {
	fields := openbao.Fields{"sha256": entry.SHA256, "command": entry.Command, "version": entry.Version}
	if len(entry.Args) > 0 {
		fields["args"] = entry.Args
	}
	change := openbao.Write(openbao.CatalogPath+entry.Name, fields)
	step := i.add(words)
	step.script = []string{i.inRootNamespace(change.String())}
	step.then = func(bao *openbao.Client) error {
		_, err := makeAll(bao.In(""), change)
		if !isBinaryMissing(err) {
			return explainChecksum(err)
		}
		active := i.server.Nodes.Where(func(n *openbao.Node) bool { return n.Active })
		return cmp.Or(notInstalled(active, pluginOf(entry)), err)
	}
}

// inRootNamespace makes a shell command run in the root namespace, where the catalog is.
func (i *initializer) inRootNamespace(command string) string {
	if i.bao.Namespace == "" {
		return command
	}
	return "BAO_NAMESPACE= " + command
}
