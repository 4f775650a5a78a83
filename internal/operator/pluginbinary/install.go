// SPDX-License-Identifier: Apache-2.0

package pluginbinary

import (
	"path/filepath"
	"strings"

	"funlab.casa/omen/internal/operator/openbao"
)

const (
	// PackageDir is the directory into which the plugin's package installs the binary.
	PackageDir = "/usr/lib/openbao/plugins"
	// FilePrefix is the file name of the plugin binary without its version.
	FilePrefix = "openbao-plugin-auth-tpm-"
)

// PackagedPath returns the path at which the package installs a version of the plugin.
func PackagedPath(version string) string { return filepath.Join(PackageDir, FilePrefix+version) }

// InstallHint explains how to get the binary at path onto the nodes that lack it.
func InstallHint(path string, nodes openbao.Nodes) string {
	if usePackageDir(nodes) {
		return "install the package openbao-plugin-auth-tpm there, from the same file as on the other nodes. " +
			"If OpenBao runs in a container, copy " + path + " into the volume that it has at " + PackageDir
	}
	var targets []string
	for _, dir := range Directories(nodes) {
		targets = append(targets, dir+" on "+nodes.Filter(func(n *openbao.Node) bool { return n.PluginDir == dir }).String())
	}
	return "copy " + path + " into " + strings.Join(targets, " and into ") + ", with the same name and the mode 0755. " +
		"If OpenBao runs in a container, copy it into the volume that it has at that path"
}

// ReinstallHint returns the hint for the binary of a registered version that is missing.
func ReinstallHint(version, where string, nodes openbao.Nodes) string {
	hint := "reinstall the package openbao-plugin-auth-tpm " + version + " on " + where
	if usePackageDir(nodes) {
		return hint
	}
	return hint + ", and copy " + PackagedPath(version) + " into OpenBao's plugin directory " + strings.Join(Directories(nodes), " or ")
}

// usePackageDir reports whether all nodes load their plugins from [PackageDir].
func usePackageDir(nodes openbao.Nodes) bool {
	for _, dir := range Directories(nodes) {
		if filepath.Clean(dir) != PackageDir {
			return false
		}
	}
	return true
}
