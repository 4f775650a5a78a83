// SPDX-License-Identifier: Apache-2.0

package nspawn

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"time"

	"funlab.casa/omen/internal/testutil/wait"
)

// createCgroups creates a cgroup for the container in each hierarchy that systemd uses. This keeps
// the container's cgroups separate from those of the test machine, so that they can all be removed.
func (c *Container) createCgroups() error {
	mounts, err := cgroupMounts()
	if err != nil {
		return err
	}
	text, err := os.ReadFile("/proc/self/cgroup")
	if err != nil {
		return err
	}
	for line := range strings.Lines(string(text)) {
		fields := strings.SplitN(strings.TrimSpace(line), ":", 3)
		mount := mounts[fields[1]]
		if len(fields) != 3 || mount == "" {
			continue
		}
		cgroup := filepath.Join(mount, fields[2], filepath.Base(c.dir))
		if err := os.Mkdir(cgroup, 0o755); err != nil {
			return err
		}
		c.cgroups = append(c.cgroups, cgroup)
	}
	if len(c.cgroups) == 0 {
		return errors.New("no control group hierarchy that systemd can use")
	}
	return nil
}

// cgroupMounts returns the mount points of the unified hierarchy (key "") and of systemd's cgroup
// v1 hierarchy (key "name=systemd").
func cgroupMounts() (map[string]string, error) {
	text, err := os.ReadFile("/proc/self/mounts")
	if err != nil {
		return nil, err
	}
	mounts := map[string]string{}
	for line := range strings.Lines(string(text)) {
		fields := strings.Fields(line)
		switch {
		case fields[2] == "cgroup2":
			mounts[""] = fields[1]
		case fields[2] == "cgroup" && strings.Contains(fields[3], "name=systemd"):
			mounts["name=systemd"] = fields[1]
		}
	}
	return mounts, nil
}

// removeCgroups removes the container's cgroups, children first.
func (c *Container) removeCgroups() error {
	ctx, cancel := context.WithTimeout(context.Background(), 10*time.Second)
	defer cancel()
	var errs []error
	for _, cgroup := range c.cgroups {
		errs = append(errs, wait.Poll(ctx, func(context.Context) error { return removeCgroupTree(cgroup) }))
	}
	c.cgroups = nil
	return errors.Join(errs...)
}

func removeCgroupTree(root string) error {
	var cgroups []string
	err := filepath.WalkDir(root, func(path string, entry fs.DirEntry, err error) error {
		if err == nil && entry.IsDir() {
			cgroups = append(cgroups, path)
		}
		return err
	})
	for _, cgroup := range slices.Backward(cgroups) {
		err = errors.Join(err, syscall.Rmdir(cgroup))
	}
	return err
}

// launcherName is the argv[0] that makes a re-executed test binary exec systemd-nspawn.
const launcherName = "launch"

// ExecIfLauncher replaces the process with systemd-nspawn if [Container.StartBoot] started the
// process. Otherwise it returns immediately.
func ExecIfLauncher() {
	if filepath.Base(os.Args[0]) != launcherName || len(os.Args) < 3 {
		return
	}
	fmt.Fprintln(os.Stderr, "nspawn:", execNspawn(os.Args[1:]))
	os.Exit(1)
}

// execNspawn joins the colon-separated cgroups in args[0], sets up private mounts, and executes the
// command in args[1:].
func execNspawn(args []string) error {
	for cgroup := range strings.SplitSeq(args[0], ":") {
		if err := os.WriteFile(filepath.Join(cgroup, "cgroup.procs"), []byte("0"), 0); err != nil {
			return err
		}
	}
	if err := syscall.Mount("", "/", "", syscall.MS_REC|syscall.MS_PRIVATE, ""); err != nil {
		return err
	}
	for target, fsType := range map[string]string{"/proc": "proc", "/run": "tmpfs"} {
		if err := syscall.Mount(fsType, target, fsType, 0, ""); err != nil {
			return fmt.Errorf("mount %s: %w", target, err)
		}
	}
	path, err := exec.LookPath(args[1])
	if err != nil {
		return fmt.Errorf("%w: apt-get install systemd-container", err)
	}
	return syscall.Exec(path, args[1:], os.Environ())
}
