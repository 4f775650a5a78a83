// SPDX-License-Identifier: Apache-2.0

package admin

import (
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"

	"funlab.casa/omen/internal/operator/openbao"
)

// pluginBinary is the path and checksum of a plugin binary on this machine.
type pluginBinary struct{ path, sha256 string }

func readBinary(path string) (pluginBinary, error) {
	file, err := os.Open(path)
	if err != nil {
		return pluginBinary{}, err
	}
	defer file.Close()
	hash := sha256.New()
	if _, err := io.Copy(hash, file); err != nil {
		return pluginBinary{}, err
	}
	return pluginBinary{path: path, sha256: fmt.Sprintf("%x", hash.Sum(nil))}, nil
}

// pluginDirectories returns the distinct plugin directories of the nodes.
func pluginDirectories(nodes openbao.Nodes) (dirs []string) {
	for _, n := range nodes {
		if n.PluginDir != "" && !slices.Contains(dirs, n.PluginDir) {
			dirs = append(dirs, n.PluginDir)
		}
	}
	return dirs
}

// locateMissingBinary names the nodes that lack the binary of a registered plugin, after a catalog
// read through bao has failed for that reason. It queries each node, because bao's address may be a
// load balancer.
func locateMissingBinary(bao *openbao.Client, nodes openbao.Nodes, name, version string) string {
	if missing := nodes.MissingBinary(name, version); len(missing) > 0 {
		return missing.String()
	}
	return "the node that serves " + bao.Address
}

// detectChangedBinary compares the checksum of a catalog entry with the binary on this machine. It
// returns the binary if the checksums differ, nil if they match, and an error if the binary is
// missing or unreadable.
//
// OpenBao compares the checksums only when it starts the plugin, and has no API to read a binary.
func detectChangedBinary(entry *openbao.CatalogEntry, nodes openbao.Nodes) (*pluginBinary, error) {
	found := false
	for _, dir := range pluginDirectories(nodes) {
		binary, err := readBinary(filepath.Join(dir, entry.Command))
		switch {
		case errors.Is(err, os.ErrNotExist):
			continue
		case err != nil:
			return nil, err
		case binary.sha256 != entry.SHA256:
			return &binary, nil
		}
		found = true
	}
	if !found {
		return nil, errBinaryNotLocal
	}
	return nil, nil
}

var errBinaryNotLocal = errors.New("the plugin binary is not on this machine")

// checksumUnknownNote returns the note about a checksum that could not be compared because of err.
// A missing binary is normal on a workstation, so that note does not read like a failure.
func checksumUnknownNote(err error) string {
	if errors.Is(err, errBinaryNotLocal) {
		return "to also verify the plugin binary's checksum, run this command on an OpenBao node"
	}
	return "cannot check the plugin binary against its registered checksum: " + err.Error()
}

// declaredPluginHint explains how to repair the checksum of a plugin that is declared in the servers'
// configuration, which omen cannot change.
const declaredPluginHint = "restore the previous binary, or correct sha256sum in the plugin stanza of every server's configuration"
