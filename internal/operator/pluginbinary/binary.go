// SPDX-License-Identifier: Apache-2.0

package pluginbinary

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

// Binary is the path and checksum of a plugin binary on this machine.
type Binary struct{ Path, SHA256 string }

// Read describes the plugin binary at path.
func Read(path string) (Binary, error) {
	file, err := os.Open(path)
	if err != nil {
		return Binary{}, err
	}
	defer file.Close()
	hash := sha256.New()
	if _, err := io.Copy(hash, file); err != nil {
		return Binary{}, err
	}
	return Binary{Path: path, SHA256: fmt.Sprintf("%x", hash.Sum(nil))}, nil
}

// Directories returns the distinct plugin directories of the nodes.
func Directories(nodes openbao.Nodes) (dirs []string) {
	for _, n := range nodes {
		if n.PluginDir != "" && !slices.Contains(dirs, n.PluginDir) {
			dirs = append(dirs, n.PluginDir)
		}
	}
	return dirs
}

// LocateMissing names the nodes that lack the binary of a registered plugin, after a catalog
// read through bao has failed for that reason. It queries each node, because bao's address may be a
// load balancer.
func LocateMissing(bao *openbao.Client, nodes openbao.Nodes, name, version string) string {
	if missing := nodes.MissingBinary(name, version); len(missing) > 0 {
		return missing.String()
	}
	return "the node that serves " + bao.Address
}

// DetectChange compares the checksum of a catalog entry with the binary on this machine. It
// returns the binary if the checksums differ, nil if they match, and an error if the binary is
// missing or unreadable.
//
// OpenBao compares the checksums only when it starts the plugin, and has no API to read a binary.
func DetectChange(entry *openbao.CatalogEntry, nodes openbao.Nodes) (*Binary, error) {
	if entry.SHA256 == "" {
		return nil, errNotPinned
	}
	found := false
	for _, dir := range Directories(nodes) {
		binary, err := Read(filepath.Join(dir, entry.Command))
		switch {
		case errors.Is(err, os.ErrNotExist):
			continue
		case err != nil:
			return nil, err
		case binary.SHA256 != entry.SHA256:
			return &binary, nil
		}
		found = true
	}
	if !found {
		return nil, errBinaryNotLocal
	}
	return nil, nil
}

var errNotPinned = errors.New("no checksum is pinned, so OpenBao starts any binary of that name. Add sha256sum to the plugin stanza")

var errBinaryNotLocal = errors.New("the plugin binary is not on this machine")

// ChecksumUnknownNote returns the note about a checksum that could not be compared because of err.
// A missing binary is normal on a workstation, so that note does not read like a failure.
func ChecksumUnknownNote(err error) string {
	if errors.Is(err, errBinaryNotLocal) {
		return "to also verify the plugin binary's checksum, run this command on an OpenBao node, inside its container if it has one"
	}
	return "cannot check the plugin binary against its registered checksum: " + err.Error()
}

// DeclaredHint explains how to repair the checksum of a plugin that is declared in the servers'
// configuration, which omen cannot change.
const DeclaredHint = "restore the previous binary, or correct sha256sum in the plugin stanza of every server's configuration"
