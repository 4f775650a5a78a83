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

// A Process is a server or one of its plugins.
type Process struct {
	PID     int
	Program string // the file's name
}

// Server is the server's process.
func (n *Node) Server() (Process, error) {
	if !n.Running() {
		return Process{}, fmt.Errorf("%s: %w", n.Name, wait.ErrExited)
	}
	return Process{PID: n.cmd.Process.Pid, Program: filepath.Base(n.cluster.config.Bao)}, nil
}

// PluginFolder is where the server looks for its plugins' programs.
func (n *Node) PluginFolder() string { return n.pluginProcs.dir }

// Plugins are the processes of this node's plugins, children of the server or
// orphans.
func (n *Node) Plugins() ([]Process, error) { return n.pluginProcs.list() }

// KillPlugins ends the processes of this node's plugins (KILL).
func (n *Node) KillPlugins() error { return n.pluginProcs.killAll() }

// RSS is the process's resident memory in bytes.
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

// pluginTracker are the processes whose program lies in one directory, which
// is one node's alone.
type pluginTracker struct{ dir string }

func (s pluginTracker) list() ([]Process, error) {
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
		if program, ok := s.programName(pid); ok {
			processes = append(processes, Process{PID: pid, Program: program})
		}
	}
	return processes, nil
}

// programName is the file that a process runs, if it is of this directory; a process
// that has ended, or is another user's, is not.
func (s pluginTracker) programName(pid int) (string, bool) {
	exe, err := os.Readlink(fmt.Sprintf("/proc/%d/exe", pid))
	if err != nil || filepath.Dir(exe) != s.dir {
		return "", false
	}
	return strings.TrimSuffix(filepath.Base(exe), " (deleted)"), true
}

func (s pluginTracker) killAll() error {
	processes, err := s.list()
	if err != nil {
		return err
	}
	for _, p := range processes {
		err = errors.Join(err, s.killAndWait(p.PID))
	}
	return err
}

// killAndWait kills one process and waits until it is gone. The number is looked at
// again behind a handle, which means this process and no later one.
func (s pluginTracker) killAndWait(pid int) error {
	process, err := os.FindProcess(pid)
	if err != nil {
		return err
	}
	defer func() { _ = process.Release() }()
	if _, ok := s.programName(pid); !ok {
		return nil
	}
	if err := process.Kill(); err != nil && !errors.Is(err, os.ErrProcessDone) {
		return fmt.Errorf("kill plugin %d: %w", pid, err)
	}
	ctx, cancel := context.WithTimeout(context.Background(), 10*time.Second)
	defer cancel()
	return wait.Poll(ctx, func(context.Context) error {
		if _, running := s.programName(pid); running {
			return fmt.Errorf("kill plugin %d: it is still running", pid)
		}
		return nil
	})
}
