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
	"strings"

	"funlab.casa/omen/install/beneath"
	"funlab.casa/omen/install/remedy"
	"funlab.casa/omen/internal/plain"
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
		err = errors.New(plain.Short(string(exit.Stderr), 1000))
	}
	if err != nil {
		return "", fmt.Errorf("%s: %w", plain.Command(command.Args...), err)
	}
	return strings.TrimSpace(string(said)), nil
}

func property(ctx context.Context, unit, name string) (string, error) {
	return systemctl(ctx, "show", "--value", "--property="+name, "--", unit)
}

// findUnit returns the full name of OpenBao's unit, if that runs and ours is installed.
func findUnit(ctx context.Context, name string) (string, error) {
	if load, err := property(ctx, ownUnit, "LoadState"); err != nil {
		return "", remedy.Errorf("omen auto-unseal needs systemd", "%w", err)
	} else if load != "loaded" {
		return "", remedy.Errorf("install the package omen, and unmask its unit if it is masked", "%s is %s", ownUnit, load)
	}
	id, err := property(ctx, name, "Id")
	if err != nil {
		return "", err
	}
	state, err := property(ctx, id, "ActiveState")
	if err == nil && (state != "active" || id == ownUnit || !regexp.MustCompile(`^\w[\w:.@\\-]*\.service$`).MatchString(id)) {
		err = remedy.Errorf("name the unit of OpenBao: omen auto-unseal --unit NAME", "OpenBao does not run as %s on this machine", id)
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

// enable has our unit started with each start of OpenBao's, and of no other.
func (m Machine) enable(ctx context.Context, unit string) error {
	path, link := filepath.Join(m.Root, unitFolder, dropIn), filepath.Join(m.Root, unitFolder, unit+".wants", ownUnit)
	err := errors.Join(os.MkdirAll(filepath.Dir(path), 0o755), os.MkdirAll(filepath.Dir(link), 0o755))
	if err == nil {
		err = writeDurably(path, fmt.Appendf(nil, binding, unit), 0o644)
	}
	if err == nil {
		_, err = systemctl(ctx, "add-wants", "--no-reload", unit, ownUnit)
	}
	if err == nil {
		err = errors.Join(m.unlink(link), syncFolder(filepath.Dir(link)))
	}
	if err == nil {
		_, err = systemctl(ctx, "daemon-reload")
	}
	return err
}

// unlink removes the links that start our unit, except one.
func (m Machine) unlink(except string) error {
	links, err := filepath.Glob(filepath.Join(m.Root, unitFolder, "*.service.wants", ownUnit))
	for _, link := range links {
		if link != except {
			err = errors.Join(err, remove(link))
		}
	}
	return err
}

// disable undoes enable.
func (m Machine) disable(ctx context.Context) error {
	path := filepath.Join(m.Root, unitFolder, dropIn)
	if _, err := os.Lstat(path); err != nil {
		return beneath.IgnoreAbsent(err)
	}
	// These fail if systemd has not loaded the unit, and then there is nothing to stop.
	_, _ = systemctl(ctx, "stop", ownUnit)
	_, _ = systemctl(ctx, "reset-failed", ownUnit)
	err := errors.Join(m.unlink(""), remove(path))
	_, reload := systemctl(ctx, "daemon-reload")
	return errors.Join(err, reload)
}

// remove removes a file durably, and its folder if nothing else is in it.
func remove(path string) error {
	err := os.Remove(path)
	if err == nil {
		err = syncFolder(filepath.Dir(path))
		_ = os.Remove(filepath.Dir(path))
	}
	return beneath.IgnoreAbsent(err)
}
