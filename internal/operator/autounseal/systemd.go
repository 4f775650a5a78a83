// SPDX-License-Identifier: Apache-2.0

package autounseal

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	"funlab.casa/omen/internal/util/errhint"
	"funlab.casa/omen/internal/util/safefs"
	"funlab.casa/omen/internal/util/termsafe"
)

const (
	defaultUnit = "openbao.service"
	ownUnit     = "omen-auto-unseal.service"
	unitFolder  = "/etc/systemd/system"
	dropIn      = ownUnit + ".d/openbao.conf"
)

// binding ties our unit to OpenBao's. With PartOf= ours would stay active after a crash of
// OpenBao, and would not run when somebody starts OpenBao again.
const binding = `# Written by omen auto-unseal.
[Unit]
BindsTo=%[1]s
After=%[1]s
`

func systemctl(ctx context.Context, args ...string) (string, error) {
	command := exec.CommandContext(ctx, "systemctl", args...)
	said, err := command.Output()
	if exit, is := errors.AsType[*exec.ExitError](err); is && len(exit.Stderr) > 0 {
		err = errors.New(termsafe.Short(string(exit.Stderr), 1000))
	}
	if err != nil {
		return "", fmt.Errorf("%s: %w", termsafe.Command(command.Args...), err)
	}
	return strings.TrimSpace(string(said)), nil
}

func property(ctx context.Context, unit, name string) (string, error) {
	return systemctl(ctx, "show", "--value", "--property="+name, "--", unit)
}

// findUnit returns the full name of OpenBao's unit, if that runs and ours is installed.
func findUnit(ctx context.Context, name string) (string, error) {
	if load, err := property(ctx, ownUnit, "LoadState"); err != nil {
		return "", errhint.Errorf("omen auto-unseal needs systemd", "%w", err)
	} else if load != "loaded" {
		return "", errhint.Errorf("install the package omen, and unmask its unit if it is masked", "%s is %s", ownUnit, load)
	}
	id, err := property(ctx, name, "Id")
	if err != nil {
		return "", err
	}
	state, err := property(ctx, id, "ActiveState")
	if err == nil && (state != "active" || id == ownUnit || !regexp.MustCompile(`^\w[\w:.@\\-]*\.service$`).MatchString(id)) {
		err = errhint.Errorf("name the unit of OpenBao: omen auto-unseal --unit NAME", "OpenBao does not run as %s on this machine", id)
	}
	return id, err
}

// restart restarts OpenBao. Its unit allows three starts a minute, and a fourth would leave it stopped.
func restart(ctx context.Context, unit string) error {
	_, err := systemctl(ctx, "reset-failed", unit)
	if err == nil {
		_, err = systemctl(ctx, "restart", unit)
	}
	return err
}

// enable makes systemd start our unit whenever it starts OpenBao's unit, and with no other unit.
// The symlink of a previous unit is removed only after the new symlink is durable.
func (m Machine) enable(ctx context.Context, unit string) error {
	path := filepath.Join(m.Root, unitFolder, dropIn)
	link := filepath.Join(m.Root, unitFolder, unit+".wants", ownUnit)
	for _, dir := range []string{filepath.Dir(path), filepath.Dir(link)} {
		if err := os.MkdirAll(dir, 0o755); err != nil {
			return err
		}
	}
	if err := writeDurably(path, fmt.Appendf(nil, binding, unit), 0o644); err != nil {
		return err
	}
	if _, err := systemctl(ctx, "add-wants", "--no-reload", unit, ownUnit); err != nil {
		return err
	}
	if err := syncFolder(filepath.Dir(link)); err != nil {
		return err
	}
	links, err := m.links()
	if err != nil {
		return err
	}
	previous := slices.DeleteFunc(links, func(other string) bool { return other == link })
	if err := removeAll(previous...); err != nil {
		return err
	}
	_, err = systemctl(ctx, "daemon-reload")
	return err
}

// links returns the symlinks that start our unit. It does not use filepath.Glob, which ignores
// I/O errors.
func (m Machine) links() (links []string, err error) {
	dir := filepath.Join(m.Root, unitFolder)
	entries, err := os.ReadDir(dir)
	if err != nil {
		return nil, safefs.IgnoreAbsent(err)
	}
	for _, entry := range entries {
		if !strings.HasSuffix(entry.Name(), ".service.wants") {
			continue
		}
		link := filepath.Join(dir, entry.Name(), ownUnit)
		found, err := exists(link)
		if err != nil {
			return nil, err
		}
		if found {
			links = append(links, link)
		}
	}
	return links, nil
}

// disable undoes enable, even one that was interrupted. It removes the drop-in last: a symlink
// without the drop-in would start our unit without waiting for OpenBao.
func (m Machine) disable(ctx context.Context) error {
	path := filepath.Join(m.Root, unitFolder, dropIn)
	bound, err := exists(path)
	if err != nil {
		return err
	}
	links, err := m.links()
	if err != nil {
		return err
	}
	if !bound && len(links) == 0 {
		return remove(path) // systemd is not involved, but a temporary file may be left
	}
	// These fail if systemd has not loaded the unit, and then there is nothing to stop.
	_, _ = systemctl(ctx, "stop", ownUnit)
	_, _ = systemctl(ctx, "reset-failed", ownUnit)
	if err := removeAll(append(links, path)...); err != nil {
		return err
	}
	_, err = systemctl(ctx, "daemon-reload")
	return err
}
