// SPDX-License-Identifier: Apache-2.0

package nspawn

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"

	"funlab.casa/omen/internal/testutil/wait"
)

// A Container is a Debian system that runs under systemd-nspawn. The kernel kills the container
// when the OS thread that booted it exits, so the caller must call [runtime.LockOSThread] first and
// keep that goroutine alive.
type Container struct {
	ReadOnlyBinds []string // bind mounts, each as PATH or PATH:CONTAINER_PATH
	WritableBinds []string // read-write bind mounts, in the same format
	ShareNetwork  bool     // use the caller's network namespace instead of a private one
	Volatile      bool     // discard all writes when the container stops
	Archive       string   // archive from test/setup/debian-root.sh; defaults to debian-root.tar
	// Bridge is the name of a network bridge in the caller's network namespace. The container's
	// interface host0 is attached to that bridge. Containers on the same bridge must have different
	// names.
	Bridge string
	Name   string
	// Init is a program in the container that runs as PID 1 instead of systemd. It must create
	// /run/booted when the boot is complete.
	Init string

	dir       string // contains the root directory and nspawn's lock file
	cgroups   []string
	cmd       *exec.Cmd
	output    bytes.Buffer
	leaderPID int // PID of the container's init, in the caller's PID namespace
}

// Unpack creates the container's root directory from the cached archive in moduleDir.
func (c *Container) Unpack(ctx context.Context, moduleDir string) (err error) {
	if c.dir, err = os.MkdirTemp("", "omen-systemd-"); err != nil {
		return err
	}
	return c.RootFS().Unpack(ctx, moduleDir, cmp.Or(c.Archive, "debian-root.tar"))
}

// RootDir returns the path of the container's root directory. It panics if Unpack has not been
// called.
func (c *Container) RootDir() string {
	// Without Unpack, the path would be relative, and callers would write files into the checkout.
	if c.dir == "" {
		panic("nspawn: Root before Unpack")
	}
	return filepath.Join(c.dir, "root")
}

// Boot starts the container and waits until all boot jobs have finished. systemd-nspawn runs as PID
// 1 of a new PID namespace, so killing it kills the whole container.
func (c *Container) Boot(ctx context.Context) error {
	if err := c.StartBoot(); err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, wait.StartTimeout)
	defer cancel()
	if err := wait.Poll(ctx, c.checkBooted); err != nil {
		return fmt.Errorf("boot: %w\n%s", err, c.output.Bytes())
	}
	return nil
}

// StartBoot starts the container without waiting for the boot to finish.
func (c *Container) StartBoot() error {
	if err := c.createCgroups(); err != nil {
		return err
	}
	if err := c.removeOldLink(); err != nil {
		return err
	}
	c.leaderPID = 0
	c.cmd = &exec.Cmd{
		Path: "/proc/self/exe", Args: append([]string{launcherName, strings.Join(c.cgroups, ":")}, c.nspawnArgs()...), Stdout: &c.output, Stderr: &c.output,
		Env:         []string{"PATH=" + os.Getenv("PATH"), "LANG=C.UTF-8"},
		SysProcAttr: &syscall.SysProcAttr{Cloneflags: syscall.CLONE_NEWNS | syscall.CLONE_NEWPID, Pdeathsig: syscall.SIGKILL},
	}
	return c.cmd.Start()
}

// removeOldLink deletes the bridge port of the container's previous boot. The kernel deletes that port
// only in the background, and systemd-nspawn fails while its name is taken.
func (c *Container) removeOldLink() error {
	if c.Bridge == "" {
		return nil
	}
	name := "vb-" + cmp.Or(c.Name, "omen-test")
	output, _ := exec.CommandContext(context.Background(), "ip", "link", "delete", name).CombinedOutput() // fails if the port is already gone
	if _, err := net.InterfaceByName(name); err == nil {
		return fmt.Errorf("cannot delete %s: %s", name, output)
	}
	return nil
}

func (c *Container) nspawnArgs() []string {
	args := []string{
		"systemd-nspawn", "--quiet", "--register=no", "--keep-unit",
		"--settings=no", "--link-journal=no", "--resolv-conf=off", "--timezone=off", "--console=pipe",
		"--machine=" + cmp.Or(c.Name, "omen-test"), "--directory=" + c.RootDir(),
	}
	if c.Volatile {
		args = append(args, "--volatile=overlay")
	}
	if c.Bridge != "" {
		args = append(args, "--network-bridge="+c.Bridge)
	} else if !c.ShareNetwork {
		args = append(args, "--private-network")
	}
	for _, bind := range c.ReadOnlyBinds {
		args = append(args, "--bind-ro="+bind)
	}
	for _, bind := range c.WritableBinds {
		args = append(args, "--bind="+bind)
	}
	return append(args, cmp.Or(c.Init, "--boot"))
}

// checkBooted returns an error until the container has finished booting.
func (c *Container) checkBooted(ctx context.Context) error {
	if err := c.FindLeader(); err != nil {
		return err
	}
	if c.Init != "" {
		return c.Command(ctx, "test", "-e", "/run/booted").Run()
	}
	// systemctl exits with 1 if any of Debian's units has failed. The tests accept that state.
	output, err := c.Command(ctx, "systemctl", "is-system-running").Output()
	if state := strings.TrimSpace(string(output)); state != "running" && state != "degraded" {
		return fmt.Errorf("system is %q: %w", state, err)
	}
	return nil
}

// FindLeader looks up and saves the PID of the container's init process. It returns an error if
// that process has not started yet.
func (c *Container) FindLeader() error {
	children, err := os.ReadFile(fmt.Sprintf("/proc/%d/task/%d/children", c.cmd.Process.Pid, c.cmd.Process.Pid))
	if err != nil {
		return err
	}
	name := path.Base(cmp.Or(c.Init, "systemd"))
	for field := range strings.FieldsSeq(string(children)) {
		if comm, err := os.ReadFile("/proc/" + field + "/comm"); err == nil && string(comm) == name+"\n" {
			c.leaderPID, err = strconv.Atoi(field)
			return err
		}
	}
	return errors.New("no " + name + " in the container")
}

// Command returns a command that runs inside the container.
func (c *Container) Command(ctx context.Context, args ...string) *exec.Cmd {
	command := exec.CommandContext(ctx, "nsenter", append([]string{"--all", "--target", strconv.Itoa(c.leaderPID), "--"}, args...)...)
	command.Env = []string{"PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin", "LANG=C.UTF-8", "HOME=/root"}
	command.Dir = "/"
	return command
}

// Run runs a command inside the container and returns its combined output.
func (c *Container) Run(ctx context.Context, args ...string) ([]byte, error) {
	return c.Command(ctx, args...).CombinedOutput()
}

// PowerOff simulates a power loss. It kills all of the container's processes and keeps its files.
func (c *Container) PowerOff() error {
	if c.cmd == nil || c.cmd.Process == nil {
		return nil
	}
	if err := c.cmd.Process.Kill(); err != nil && !errors.Is(err, os.ErrProcessDone) {
		return err
	}
	// Wait fails because the process was killed. When it returns, all of the container's processes
	// have exited.
	_ = c.cmd.Wait()
	c.cmd = nil
	return c.removeCgroups()
}

// Remove kills the container and deletes its files and cgroups.
func (c *Container) Remove() error {
	err := c.PowerOff()
	if c.dir != "" {
		err = errors.Join(err, os.RemoveAll(c.dir))
	}
	return err
}
