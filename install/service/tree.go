// SPDX-License-Identifier: Apache-2.0

package service

import (
	"context"
	"fmt"
	"os"
	"slices"
	"strconv"
	"time"

	"github.com/prometheus/procfs"
	"golang.org/x/sys/unix"
)

// allProcesses lists every process that this process is allowed to see.
func allProcesses() ([]process, error) {
	procs, err := procfs.AllProcs()
	if err != nil {
		return nil, err
	}
	var all []process
	for _, proc := range procs {
		p, err := readProcess(proc.PID)
		if isInconclusive(err) {
			return nil, err
		}
		if err == nil {
			all = append(all, p)
		}
	}
	return all, nil
}

// inOurNamespaces reports that a process is in our namespaces (namespaces(7)), and in no container or
// sandbox: one may share our network and have a port of it.
func (p process) inOurNamespaces() bool {
	return !slices.ContainsFunc([]string{"cgroup", "ipc", "mnt", "net", "pid", "time", "user", "uts"}, func(kind string) bool {
		// Of a kind that the kernel does not have, there is neither.
		self, _ := os.Readlink("/proc/self/ns/" + kind)
		target, _ := os.Readlink(p.procPath("ns/" + kind))
		return self != target
	})
}

// topAncestor returns the highest of p and its ancestors, in our namespaces, that names the program. A
// setuid wrapper such as sudo counts only if there is no other.
func topAncestor(p process, program string) (process, bool) {
	top, found := process{}, false
	for err := error(nil); err == nil && p.pid != 0 && !isProtected(p) && p.inOurNamespaces(); p, err = readProcess(p.parent) {
		if !p.runsProgram(program) {
			continue
		}
		if _, _, ownerErr := p.owner(); ownerErr == nil || !found {
			top, found = p, true
		}
	}
	return top, found
}

// How long a tree may take to end by itself, and then to disappear. Keylime's verifier
// ends its connections for 10 s and delivers revocations for 30 s more.
const (
	termGrace   = 10 * time.Second
	busyGrace   = 35 * time.Second // after the grace, for what has heard TERM and still works
	killTimeout = 5 * time.Second
)

// processTree is a set of processes: roots, all that descend from them, and all of the
// sessions that a root leads (workers whose parent has died stay in it).
type processTree map[int]process

// collect collects the tree as it is now and keeps what it had.
func (t processTree) collect(roots []process) error {
	all, err := allProcesses()
	if err != nil {
		return err
	}
	isSessionLeader := map[int]bool{}
	for _, root := range roots {
		t[root.pid] = root
		isSessionLeader[root.pid] = root.session == root.pid
	}
	for grown := true; grown; {
		grown = false
		for _, p := range all {
			if _, isMember := t[p.pid]; isMember || isProtected(p) {
				continue
			}
			if _, isChild := t[p.parent]; isChild || isSessionLeader[p.session] {
				t[p.pid], grown = p, true
			}
		}
	}
	return nil
}

// stopTree ends a tree. Every member gets TERM, since Keylime's parent process ignores it. After the
// grace they get KILL, unless one is still handling TERM.
func stopTree(ctx context.Context, roots []process) error {
	members := processTree{}
	if err := members.collect(roots); err != nil {
		return err
	}
	members.signal(unix.SIGTERM)
	if members.wait(ctx, termGrace) || members.terminable().wait(ctx, busyGrace) && members.wait(ctx, time.Second) {
		return nil
	}
	if err := ctx.Err(); err != nil {
		return fmt.Errorf("stop process %d: %w", roots[0].pid, err)
	}
	if err := members.collect(roots); err != nil { // children born since
		return err
	}
	members.signal(unix.SIGKILL)
	if members.wait(ctx, killTimeout) {
		return nil
	}
	return fmt.Errorf("process %d cannot be stopped", roots[0].pid)
}

// signal sends to every member that is still the process it was.
func (t processTree) signal(signal unix.Signal) {
	for _, p := range t {
		_ = p.signal(signal) // an error means that it ended in between, which is what is wanted
	}
}

// terminable are the members that do not ignore TERM.
func (t processTree) terminable() processTree {
	result := processTree{}
	for pid, p := range t {
		status, err := os.ReadFile(p.procPath("status")) // it may have ended
		ignored, _ := strconv.ParseUint(statusField(status, "SigIgn:"), 16, 64)
		if err == nil && ignored&(1<<(unix.SIGTERM-1)) == 0 {
			result[pid] = p
		}
	}
	return result
}

// wait returns true when no member is left, false after the limit or when ctx ends.
func (t processTree) wait(ctx context.Context, limit time.Duration) bool {
	ctx, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	for _, p := range t {
		for !p.hasExited() {
			if !sleep(ctx, 5*time.Millisecond) {
				return false
			}
		}
	}
	return true
}

// hasExited reports whether all threads of a process have ended. Those of a zombie may hold its port.
func (p process) hasExited() bool {
	current, err := readProcess(p.pid)
	if isInconclusive(err) {
		return false
	}
	return err != nil || current.startTicks != p.startTicks || current.isZombie() && current.threads <= 1
}
