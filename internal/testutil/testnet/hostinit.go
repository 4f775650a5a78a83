// SPDX-License-Identifier: Apache-2.0

package testnet

import (
	"fmt"
	"io"
	"os"
	"os/signal"
	"path/filepath"
	"strings"
	"syscall"

	"golang.org/x/sys/unix"
)

const hostEnv = "OMEN_TESTNET_HOST"

// overlayDirs lists the directories on which each host mounts a private, writable overlay. Each
// overlay initially shows the test machine's files.
var overlayDirs = []string{"/etc", "/usr", "/var/lib", "/var/log"}

// hiddenPaths are removed from each host's overlay, so that an installation on the test machine
// cannot affect the host.
var hiddenPaths = []string{
	"/etc/keylime", "/var/lib/keylime", "/etc/omen-agent", "/var/lib/omen-agent",
	"/etc/openbao", "/var/lib/openbao", "/var/log/keylime", "/var/log/openbao",
	"/usr/local/bin/bao", "/usr/local/sbin/bao", // would shadow /usr/bin/bao in PATH
}

// runHost runs as PID 1 of a host. It sets up the host's mounts, prints "ready", and reaps orphans
// until its stdin is closed. When it exits, the kernel kills all of the host's processes.
func runHost() error {
	name, dir := os.Getenv(hostEnv), os.Getenv(dirEnv)
	if err := setUpHostMounts(name, dir); err != nil {
		return fmt.Errorf("host %s: %w", name, err)
	}
	children := make(chan os.Signal, 1)
	signal.Notify(children, syscall.SIGCHLD)
	signal.Ignore(syscall.SIGINT, syscall.SIGTERM)
	go func() {
		for range children {
			reapChildren(0)
		}
	}()
	if _, err := fmt.Println("ready"); err != nil {
		return err
	}
	_, err := io.Copy(io.Discard, os.Stdin)
	return err
}

func setUpHostMounts(name, dir string) error {
	if err := unix.Mount("none", "/", "", unix.MS_REC|unix.MS_PRIVATE, ""); err != nil {
		return err
	}
	if err := unix.Mount("proc", "/proc", "proc", unix.MS_NOSUID|unix.MS_NODEV|unix.MS_NOEXEC, ""); err != nil {
		return err
	}
	if err := unix.Sethostname([]byte(name)); err != nil {
		return err
	}
	for _, path := range overlayDirs {
		if err := mountOverlay(path, filepath.Join(dir, "hosts", name)); err != nil {
			return err
		}
	}
	for _, path := range hiddenPaths {
		if err := os.RemoveAll(path); err != nil {
			return err
		}
	}
	if err := hideTPMDevices(); err != nil {
		return err
	}
	return unix.Mount("run", "/run", "tmpfs", unix.MS_NOSUID|unix.MS_NODEV, "mode=0755")
}

// mountOverlay mounts an overlay on path that is private to this host. Writes go to a directory
// below base, which is on a tmpfs.
func mountOverlay(path, base string) error {
	layerDir := filepath.Join(base, strings.ReplaceAll(strings.Trim(path, "/"), "/", "-"))
	upper, work := filepath.Join(layerDir, "upper"), filepath.Join(layerDir, "work")
	info, err := os.Stat(path)
	if err != nil {
		return err
	}
	if err := os.MkdirAll(upper, 0o700); err != nil {
		return err
	}
	if err := os.Mkdir(work, 0o700); err != nil {
		return err
	}
	// The merged directory takes its mode from the upper directory.
	if err := os.Chmod(upper, info.Mode().Perm()); err != nil {
		return err
	}
	options := fmt.Sprintf("lowerdir=%s,upperdir=%s,workdir=%s", path, upper, work)
	if err := unix.Mount("omen-"+filepath.Base(path), path, "overlay", 0, options); err != nil {
		return fmt.Errorf("overlay %s: %w", path, err)
	}
	return nil
}

// hideTPMDevices bind-mounts /dev/null over the test machine's TPM devices.
func hideTPMDevices() error {
	devices, err := filepath.Glob("/dev/tpm*")
	if err != nil {
		return err
	}
	for _, device := range devices {
		if err := unix.Mount("/dev/null", device, "", unix.MS_BIND, ""); err != nil {
			return fmt.Errorf("hide %s: %w", device, err)
		}
	}
	return nil
}
