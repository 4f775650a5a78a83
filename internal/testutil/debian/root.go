// SPDX-License-Identifier: Apache-2.0

package debian

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"

	"funlab.casa/omen/internal/testutil/testnet"
)

// Names of the systemd units that [Root.Provision] installs.
const (
	AgentService        = "omen-agent.service"
	UnsealService       = "omen-agent-unseal.service"
	KeylimeAgentService = "keylime_agent.service"
)

// A Root is the path of the root directory of a Debian system.
type Root string

// Unpack creates the root directory from an archive that test/setup/debian-root.sh has built in the
// module's .cache directory.
func (r Root) Unpack(ctx context.Context, moduleDir, archive string) error {
	path, err := filepath.EvalSymlinks(filepath.Join(moduleDir, ".cache", archive))
	if err != nil {
		return fmt.Errorf("%w: run test/setup/debian-root.sh", err)
	}
	if err := os.Mkdir(string(r), 0o755); err != nil {
		return err
	}
	if output, err := exec.CommandContext(ctx, "tar", "--numeric-owner", "-xpf", path, "-C", string(r)).CombinedOutput(); err != nil {
		return fmt.Errorf("unpack %s: %w: %s", path, err, output)
	}
	return nil
}

// WriteFile writes a world-readable file below the root, and creates its parent directories.
func (r Root) WriteFile(name, content string) error {
	path := filepath.Join(string(r), name)
	if err := os.MkdirAll(filepath.Dir(path), 0o755); err != nil {
		return err
	}
	return os.WriteFile(path, []byte(content), 0o644) //nolint:gosec // system configuration files are world-readable
}

// Chroot runs a command inside the root. It bind-mounts the caller's /dev first, because the test
// network keeps its files on a file system that is mounted nodev.
func (r Root) Chroot(ctx context.Context, args ...string) error {
	const script = `mount --rbind /dev "$1/dev" && exec chroot "$@"`
	command := exec.CommandContext(ctx, "unshare", append([]string{"--mount", "sh", "-c", script, "sh", string(r)}, args...)...)
	command.Env = []string{"PATH=/usr/sbin:/usr/bin:/sbin:/bin", "LANG=C.UTF-8", "DEBIAN_FRONTEND=noninteractive"}
	if output, err := command.CombinedOutput(); err != nil {
		return fmt.Errorf("%v: %w\n%s", args, err, output)
	}
	return nil
}

// Provision installs Keylime's units and the omen-agent package. It also copies /etc/hosts, the
// Keylime agent's configuration and the CA certificates from host. The caller must provide the
// Keylime agent's binary.
func (r Root) Provision(ctx context.Context, tools testnet.Tools, host *testnet.Host) error {
	if err := r.InstallKeylimeUnits(); err != nil {
		return err
	}
	for _, name := range []string{"/etc/hosts", "/etc/keylime/agent.conf", testnet.BaoCAFile, testnet.AnchorFile, testnet.ClientCAAnchorFile} {
		text, err := host.ReadFile(name)
		if err != nil {
			return err
		}
		if err := r.WriteFile(name, string(text)); err != nil {
			return err
		}
	}
	if err := r.InstallPackage(ctx, tools, "omen-agent"); err != nil {
		return err
	}
	return r.Chroot(ctx, "systemctl", "enable", KeylimeAgentService)
}

// InstallPackage installs a .deb file that "make packages" has built. It leaves a copy in
// /root/NAME.deb.
func (r Root) InstallPackage(ctx context.Context, tools testnet.Tools, name string) error {
	matches, err := filepath.Glob(filepath.Join(tools.Module, "dist/out", name+"_*_"+runtime.GOARCH+".deb"))
	if err != nil || len(matches) != 1 {
		return fmt.Errorf("packages %v, %v: run make packages", matches, err) //nolint:errorlint // err may be nil
	}
	deb, err := os.ReadFile(matches[0])
	if err != nil {
		return err
	}
	if err := r.WriteFile("/root/"+name+".deb", string(deb)); err != nil {
		return err
	}
	return r.Chroot(ctx, "dpkg", "--install", "/root/"+name+".deb")
}
