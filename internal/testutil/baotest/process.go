// SPDX-License-Identifier: Apache-2.0

package baotest

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"time"

	"funlab.casa/omen/internal/testutil/wait"
)

// A Process identifies a running server or plugin.
type Process struct {
	PID     int
	Program string // base name of the executable
}

// ServerProcess returns the node's server process. It returns an error if the server is not
// running.
func (n *Node) ServerProcess() (Process, error) {
	if !n.Running() {
		return Process{}, fmt.Errorf("%s: %w", n.Name, wait.ErrExited)
	}
	return Process{PID: n.cmd.Process.Pid, Program: filepath.Base(n.cluster.config.BaoPath)}, nil
}

// PluginDir returns the node's plugin directory.
func (n *Node) PluginDir() string { return n.pluginProcs.dir }

// PluginProcesses returns the node's running plugins, including those whose server has exited.
func (n *Node) PluginProcesses() ([]Process, error) { return n.pluginProcs.list() }

// KillPlugins sends SIGKILL to the node's plugins and waits for them to exit.
func (n *Node) KillPlugins() error { return n.pluginProcs.killAll() }

// RSS returns the resident memory of the process in bytes.
func (p Process) RSS() (uint64, error) {
	text, err := os.ReadFile(fmt.Sprintf("/proc/%d/statm", p.PID))
	if err != nil {
		return 0, err
	}
	fields := strings.Fields(string(text))
	if len(fields) < 2 {
		return 0, fmt.Errorf("process %d has no memory", p.PID)
	}
	pages, err := strconv.ParseUint(fields[1], 10, 64)
	return pages * uint64(os.Getpagesize()), err
}

// A pluginTracker finds and kills the processes whose executable is in dir. Each node has its own
// plugin directory, so these are the plugins of exactly one node.
type pluginTracker struct{ dir string }

func (pt pluginTracker) list() ([]Process, error) {
	entries, err := os.ReadDir("/proc")
	if err != nil {
		return nil, err
	}
	var processes []Process
	for _, entry := range entries {
		pid, err := strconv.Atoi(entry.Name())
		if err != nil {
			continue
		}
		if program, ok := pt.programName(pid); ok {
			processes = append(processes, Process{PID: pid, Program: program})
		}
	}
	return processes, nil
}

// programName returns the base name of the executable of process pid, and reports whether that
// executable is in s.dir. It reports false if the process has exited or belongs to another user.
func (pt pluginTracker) programName(pid int) (string, bool) {
	exe, err := os.Readlink(fmt.Sprintf("/proc/%d/exe", pid))
	if err != nil || filepath.Dir(exe) != pt.dir {
		return "", false
	}
	return strings.TrimSuffix(filepath.Base(exe), " (deleted)"), true
}

func (pt pluginTracker) killAll() error {
	processes, err := pt.list()
	if err != nil {
		return err
	}
	for _, p := range processes {
		err = errors.Join(err, pt.killAndWait(p.PID))
	}
	return err
}

// killAndWait kills a plugin process and waits for it to exit. To avoid killing an unrelated
// process that has reused the PID, it opens a process handle first and then checks the executable
// again.
func (pt pluginTracker) killAndWait(pid int) error {
	process, err := os.FindProcess(pid)
	if err != nil {
		return err
	}
	defer func() { _ = process.Release() }()
	if _, ok := pt.programName(pid); !ok {
		return nil
	}
	if err := process.Kill(); err != nil && !errors.Is(err, os.ErrProcessDone) {
		return fmt.Errorf("kill plugin %d: %w", pid, err)
	}
	ctx, cancel := context.WithTimeout(context.Background(), 10*time.Second)
	defer cancel()
	return wait.Poll(ctx, func(context.Context) error {
		if _, running := pt.programName(pid); running {
			return fmt.Errorf("kill plugin %d: it is still running", pid)
		}
		return nil
	})
}
