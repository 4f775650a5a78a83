// SPDX-License-Identifier: Apache-2.0

package baotest

import (
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
)

// A Plugin describes an external auth plugin.
type Plugin struct {
	Name     string   // mount type, for example "tpm"
	Version  string   // version that the binary reports, for example "v0.1.0"
	Binary   string   // path of the binary
	Env      []string // NAME=value pairs for the plugin's process only
	FileName string   // name in the plugin directory; defaults to Name-Version
}

// Command returns the plugin's file name in a node's plugin directory.
func (p Plugin) Command() string { return cmp.Or(p.FileName, p.Name+"-"+p.Version) }

// BuildPlugin builds this module's plugin into dir with the given version. The binary gets the same
// file name as in the released package.
func BuildPlugin(ctx context.Context, dir, version string) (Plugin, error) {
	const name = "openbao-plugin-auth-tpm"
	p := Plugin{Name: "tpm", Version: version, FileName: name + "-" + version}
	p.Binary = filepath.Join(dir, p.FileName)
	// Use "go run", which caches the linked binary, so that all tests share one link step. "go
	// build" would link it each time.
	build := exec.CommandContext(ctx, "go", "run", "-exec=cp", "-trimpath", "-ldflags=-s -w -X funlab.casa/omen/plugin.Version="+version,
		"funlab.casa/omen/cmd/"+name, p.Binary)
	build.Env = append(os.Environ(), "CGO_ENABLED=0")
	if out, err := build.CombinedOutput(); err != nil {
		return p, fmt.Errorf("build plugin %s: %w\n%s", version, err, out)
	}
	return p, nil
}

// InstallPlugin copies the plugin's binary into the node's plugin directory. It returns the
// binary's SHA-256 in hex, which is needed to register the plugin.
func (n *Node) InstallPlugin(p Plugin) (digest string, err error) {
	target := filepath.Join(n.pluginProcs.dir, p.Command())
	source, err := os.Open(p.Binary)
	if err != nil {
		return "", fmt.Errorf("place plugin: %w", err)
	}
	defer func() { _ = source.Close() }()
	// Replace the file instead of overwriting it, because a running plugin may still use the old
	// binary.
	if err := os.Remove(target); err != nil && !errors.Is(err, os.ErrNotExist) {
		return "", fmt.Errorf("place plugin: %w", err)
	}
	file, err := os.OpenFile(target, os.O_CREATE|os.O_EXCL|os.O_WRONLY, 0o700)
	if err != nil {
		return "", fmt.Errorf("place plugin: %w", err)
	}
	hash := sha256.New()
	_, err = io.Copy(io.MultiWriter(file, hash), source)
	if err := errors.Join(err, file.Close()); err != nil {
		return "", fmt.Errorf("place plugin: %w", err)
	}
	return hex.EncodeToString(hash.Sum(nil)), nil
}

// DeclarePlugin installs the plugin and adds it to the node's configuration. The change takes
// effect at the server's next start.
func (n *Node) DeclarePlugin(p Plugin) error {
	digest, err := n.InstallPlugin(p)
	if err != nil {
		return err
	}
	env := ""
	if len(p.Env) > 0 {
		env = "  env       = " + renderValue("", p.Env) + "\n"
	}
	n.pluginStanzas = append(n.pluginStanzas, fmt.Sprintf(
		"plugin \"auth\" %q {\n  command   = %q\n  version   = %q\n  sha256sum = %q\n%s}\n",
		p.Name, p.Command(), p.Version, digest, env))
	return n.writeConfig()
}
