// SPDX-License-Identifier: Apache-2.0

package nspawn

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"time"

	"funlab.casa/omen/internal/testutil/wait"
)

// bootTimeout is how long a container may take to be up.
const bootTimeout = 60 * time.Second

// Container is a Debian, booted or not, seen from outside. It ends with the thread that
// boots it: lock that (runtime.LockOSThread), and keep it.
type Container struct {
	Binds    []string // what it gets to see read-only: PATH or PATH:INSIDE
	Writable []string // the same, to be written
	Network  bool     // it has the network of who boots it, else one of its own
	Volatile bool     // what it writes is gone with the boot
	Archive  string   // of test/setup/debian-root.sh; "" is debian-root.tar
	Bridge   string   // a bridge of who boots it that its interface host0 is at; Name tells such containers apart
	Name     string
	Init     string // a program inside that is process 1 in place of systemd; it makes /run/booted in the end

	dir       string // holds root, and nspawn's lock beside it
	cgroups   []string
	cmd       *exec.Cmd
	output    bytes.Buffer
	leaderPID int // its PID 1, as the machine counts
}

// Unpack makes a root of its own out of the cached archive in the module's folder.
func (c *Container) Unpack(ctx context.Context, moduleDir string) (err error) {
	if c.dir, err = os.MkdirTemp("", "omen-systemd-"); err != nil {
		return err
	}
	return c.RootFS().Unpack(ctx, moduleDir, cmp.Or(c.Archive, "debian-root.tar"))
}

// Root is where its files are.
func (c *Container) Root() string {
	if c.dir == "" { // a relative path would put files into the checkout
		panic("nspawn: Root before Unpack")
	}
	return filepath.Join(c.dir, "root")
}

// Boot starts nspawn as PID 1 of a namespace of its own: whatever ends it ends the whole
// container. It returns when all jobs of the boot are done.
func (c *Container) Boot(ctx context.Context) error {
	if err := c.Begin(); err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, bootTimeout)
	defer cancel()
	if err := wait.Poll(ctx, c.checkBooted); err != nil {
		return fmt.Errorf("boot: %w\n%s", err, c.output.Bytes())
	}
	return nil
}

// Begin begins to boot.
func (c *Container) Begin() error {
	if err := c.createCgroups(); err != nil {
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

func (c *Container) nspawnArgs() []string {
	args := []string{
		"systemd-nspawn", "--quiet", "--register=no", "--keep-unit",
		"--settings=no", "--link-journal=no", "--resolv-conf=off", "--timezone=off", "--console=pipe",
		"--machine=" + cmp.Or(c.Name, "omen-test"), "--directory=" + c.Root(),
	}
	if c.Volatile {
		args = append(args, "--volatile=overlay")
	}
	if c.Bridge != "" {
		args = append(args, "--network-bridge="+c.Bridge)
	} else if !c.Network {
		args = append(args, "--private-network")
	}
	for _, bind := range c.Binds {
		args = append(args, "--bind-ro="+bind)
	}
	for _, bind := range c.Writable {
		args = append(args, "--bind="+bind)
	}
	return append(args, cmp.Or(c.Init, "--boot"))
}

// checkBooted returns an error while the container is not booted.
func (c *Container) checkBooted(ctx context.Context) error {
	if err := c.FindLeader(); err != nil {
		return err
	}
	if c.Init != "" {
		return c.Enter(ctx, "test", "-e", "/run/booted").Run()
	}
	// It exits 1 where a unit of Debian's has failed, which is no matter.
	output, err := c.Enter(ctx, "systemctl", "is-system-running").Output()
	if state := strings.TrimSpace(string(output)); state != "running" && state != "degraded" {
		return fmt.Errorf("system is %q: %w", state, err)
	}
	return nil
}

// FindLeader returns an error while there is no process 1 in the container.
func (c *Container) FindLeader() error {
	children, err := os.ReadFile(fmt.Sprintf("/proc/%d/task/%d/children", c.cmd.Process.Pid, c.cmd.Process.Pid))
	if err != nil {
		return err
	}
	name := path.Base(cmp.Or(c.Init, "systemd"))
	for _, field := range strings.Fields(string(children)) {
		if comm, err := os.ReadFile("/proc/" + field + "/comm"); err == nil && string(comm) == name+"\n" {
			c.leaderPID, err = strconv.Atoi(field)
			return err
		}
	}
	return errors.New("no " + name + " in the container")
}

// Enter prepares a command inside.
func (c *Container) Enter(ctx context.Context, args ...string) *exec.Cmd {
	command := exec.CommandContext(ctx, "nsenter", append([]string{"--all", "--target", strconv.Itoa(c.leaderPID), "--"}, args...)...)
	command.Env = []string{"PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin", "LANG=C.UTF-8", "HOME=/root"}
	command.Dir = "/"
	return command
}

// Run runs a command inside and returns what it says.
func (c *Container) Run(ctx context.Context, args ...string) ([]byte, error) {
	return c.Enter(ctx, args...).CombinedOutput()
}

// Cut cuts its power: everything that ran in it is gone, its files are not.
func (c *Container) Cut() error {
	if c.cmd == nil || c.cmd.Process == nil {
		return nil
	}
	if err := c.cmd.Process.Kill(); err != nil && !errors.Is(err, os.ErrProcessDone) {
		return err
	}
	// It was killed: that is no news. All its processes are gone by now.
	_ = c.cmd.Wait()
	c.cmd = nil
	return c.removeCgroups()
}

// Remove ends the container and takes away what it leaves.
func (c *Container) Remove() error {
	err := c.Cut()
	if c.dir != "" {
		err = errors.Join(err, os.RemoveAll(c.dir))
	}
	return err
}
