// SPDX-License-Identifier: Apache-2.0

package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"runtime"
	"strings"
	"time"

	"funlab.casa/omen/internal/testutil/nspawn"
	"funlab.casa/omen/internal/util/termsafe"
)

const (
	// timeout only catches a hang.
	timeout = 30 * time.Minute

	aptArchives = "/var/cache/apt/archives"
	apt         = "DEBIAN_FRONTEND=noninteractive apt-get --yes --quiet "
)

// downloadScript downloads the package $1 with what it recommends, and each package of the image. It first
// upgrades the image, whose versions may have left the archive.
const downloadScript = `apt-get --quiet --error-on=any update
` + apt + `dist-upgrade
` + apt + `--download-only --reinstall install '?installed'
` + apt + `--download-only install "$1"`

// useScript starts the services and the periodic jobs that the installation has added, and then runs the command $2.
// Some need settings or hardware, so it only prints those that fail.
const useScript = `for file in $(find /usr/lib/systemd/system /etc/init.d -maxdepth 1 -type f -cnewer /run/before | grep -E '^/etc|\.(service|timer)$' | grep -v @); do
	unit=$(basename "$file" .timer)
	case $unit in *.service) ;; *) unit=$unit.service ;; esac
	[ "$(systemctl is-enabled "$(basename "$file")" 2>/dev/null)" = enabled ] || dpkg-query --listfiles "$1" | grep -qx "$file" || continue
	timeout 60 systemctl restart "$unit" >/dev/null 2>&1 || echo "cannot start $unit"
done
for job in $(find /etc/cron.*ly -type f -executable -cnewer /run/before); do
	timeout 30 "$job" >/dev/null 2>&1 </dev/null || echo "$job has failed"
done
timeout 300 sh -ec "$2" >/dev/null 2>&1 </dev/null || echo "the command has failed: $2"`

// exercise takes one package through its life in a new container, and returns the log.
func exercise(ctx context.Context, archives string, s subject) (log []byte, err error) {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	c := &nspawn.Container{Archive: "debian-sweep.tar", Name: "packagesweep", WritableBinds: []string{archives + ":" + aptArchives}}
	defer func() { err = errors.Join(err, c.Remove()) }()
	if err := c.Unpack(ctx, "."); err != nil {
		return nil, err
	}
	if err := download(ctx, c.RootDir(), archives, s.name); err != nil {
		return nil, err
	}
	if err := prepare(c); err != nil {
		return nil, err
	}
	logFile := c.RootDir() + guestLog
	done := make(chan error)
	go func() {
		runtime.LockOSThread() // never unlocked, because the thread keeps the recorder's filter
		done <- withRecorder(logFile, func() error {
			err := runLife(ctx, c, s, logFile)
			return errors.Join(err, c.PowerOff())
		})
	}()
	if err := <-done; err != nil {
		return nil, err
	}
	return os.ReadFile(logFile)
}

// download is the only step with a network.
func download(ctx context.Context, root, archives, name string) error {
	const enter = `mount --rbind /dev "$0/dev" && mount --bind "$1" "$0` + aptArchives + `" && cp /etc/resolv.conf /etc/hosts "$0/etc" && shift && exec chroot "$0" "$@"`
	command := exec.CommandContext(ctx, "unshare", "--mount", "sh", "-c", enter, root, archives, "sh", "-ec", downloadScript, "sh", name)
	if output, err := command.CombinedOutput(); err != nil {
		return fmt.Errorf("download: %w", termsafe.WithOutput(err, string(output)))
	}
	return nil
}

// prepare gives the container what omen-agent gives a host, with this program in place of the hook.
func prepare(c *nspawn.Container) error {
	files := map[string]string{
		"/etc/dpkg/dpkg.cfg.d/packagesweep": "force-unsafe-io\npost-invoke=" + guestProgram + " " + listArgument + "\n",
		"/etc/hostname":                     "packagesweep\n",
		"/etc/hosts":                        "127.0.0.1 localhost\n127.0.1.1 packagesweep.example.test packagesweep\n",
		"/etc/resolv.conf":                  "",
		guestLog:                            "",
	}
	for path, source := range map[string]string{
		"/etc/initramfs-tools/conf.d/omen": "dist/ima/initramfs-tools.conf",
		"/etc/dracut.conf.d/omen.conf":     "dist/ima/dracut.conf",
		guestProgram:                       "/proc/self/exe",
	} {
		content, err := os.ReadFile(source)
		if err != nil {
			return err
		}
		files[path] = string(content)
	}
	for path, content := range files {
		if err := c.RootFS().WriteFile(path, content); err != nil {
			return err
		}
	}
	for path, mode := range map[string]os.FileMode{guestProgram: 0o755, "/etc/hostname": 0o644, "/etc/hosts": 0o644, "/etc/resolv.conf": 0o644} {
		if err := os.Chmod(c.RootDir()+path, mode); err != nil {
			return err
		}
	}
	return nil
}

// runLife upgrades a package to its own version, for which dpkg runs the same scripts as for any other.
func runLife(ctx context.Context, c *nspawn.Container, s subject, logFile string) error {
	if err := c.Boot(ctx); err != nil {
		return err
	}
	for _, step := range []struct{ name, script string }{
		{"list", "touch /run/before; " + guestProgram + " " + listArgument},
		{"install", apt + `--no-download install "$1"`},
		{"use", useScript},
		{"upgrade", apt + `--no-download --reinstall install "$1"`},
		{"search", guestProgram + " " + straysArgument},
		{"purge", "SUDO_FORCE_REMOVE=yes " + apt + `--autoremove purge "$1"`},
	} {
		// A daemon that inherits a pipe would keep it open.
		output, err := c.Run(ctx, "sh", "-c", `sh -c "$0" sh "$@" >/run/output 2>&1; status=$?; tail -n 20 /run/output; exit $status`, step.script, s.name, s.command)
		if err != nil {
			return fmt.Errorf("%s: %w", step.name, termsafe.WithOutput(err, string(output)))
		}
		if step.name != "use" || len(output) == 0 {
			continue
		}
		if err := appendEvent(logFile, event{Note: strings.ReplaceAll(strings.TrimSpace(string(output)), "\n", "; ")}); err != nil {
			return err
		}
	}
	return nil
}
