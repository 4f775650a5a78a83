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

	"funlab.casa/omen/internal/util/sleep"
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

// sharesAgentNamespaces reports whether a process shares all of omen-agent's namespaces (namespaces(7)).
// This excludes processes in containers and sandboxes, which may share the host's network and
// listen on its ports.
func (p process) sharesAgentNamespaces() bool {
	return !slices.ContainsFunc([]string{"cgroup", "ipc", "mnt", "net", "pid", "time", "user", "uts"}, func(kind string) bool {
		// If the kernel lacks this kind of namespace, both results are empty.
		self, _ := os.Readlink("/proc/self/ns/" + kind)
		target, _ := os.Readlink(p.procPath("ns/" + kind))
		return self != target
	})
}

// topAncestor returns the topmost process that runs program, among p and its ancestors in
// omen-agent's namespaces. It returns a setuid wrapper such as sudo only if no process below the
// wrapper matches.
func topAncestor(p process, program string) (process, bool) {
	var top process
	found := false
	for p.pid != 0 && !isProtected(p) && p.sharesAgentNamespaces() {
		if p.runsProgram(program) {
			_, _, ownerErr := p.trustedIDs()
			if ownerErr == nil || !found {
				top = p
				found = true
			}
		}
		parent, err := readProcess(p.parent)
		if err != nil {
			break
		}
		p = parent
	}
	return top, found
}

// Timeouts for stopping a process tree. Keylime's verifier can take 10 s to close its connections,
// and another 30 s to deliver revocations.
const (
	termGracePeriod = 10 * time.Second
	busyGracePeriod = 35 * time.Second // added to termGracePeriod for processes that are still handling SIGTERM
	killTimeout     = 5 * time.Second
)

// processTree is a set of processes, keyed by PID. It contains the roots, their descendants, and
// the members of every session that a root leads. The sessions are included because an orphaned
// worker stays in its session.
type processTree map[int]process

// collect adds roots and their current descendants and session members to t. It keeps the existing
// entries.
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
				t[p.pid] = p
				grown = true
			}
		}
	}
	return nil
}

// A termination is a process tree that has received SIGTERM. It remembers the members, because a process
// that is exiting can still hold its port when no search finds it any more.
type termination struct {
	roots   []process
	members processTree
}

// terminate sends SIGTERM to the process trees of roots. Every member gets the signal, because
// Keylime's parent process ignores it.
func terminate(roots []process) (*termination, error) {
	members := processTree{}
	if err := members.collect(roots); err != nil {
		return nil, err
	}
	members.signal(unix.SIGTERM)
	return &termination{roots: roots, members: members}, nil
}

// finish waits until all members have exited. It sends SIGKILL after termGracePeriod, or up to busyGracePeriod
// later if a member is still handling SIGTERM. The caller may call it again after an error.
func (t *termination) finish(ctx context.Context) error {
	if t.members.wait(ctx, termGracePeriod) {
		return nil
	}
	if t.members.terminableProcesses().wait(ctx, busyGracePeriod) && t.members.wait(ctx, time.Second) {
		return nil
	}
	if err := ctx.Err(); err != nil {
		return fmt.Errorf("stop process %d: %w", t.roots[0].pid, err)
	}
	if err := t.members.collect(t.roots); err != nil { // include children forked in the meantime
		return err
	}
	t.members.signal(unix.SIGKILL)
	if t.members.wait(ctx, killTimeout) {
		return nil
	}
	return fmt.Errorf("process %d cannot be stopped", t.roots[0].pid)
}

// signal sends a signal to every member whose PID has not been reused.
func (t processTree) signal(signal unix.Signal) {
	for _, p := range t {
		_ = p.signal(signal) // an error means that the process has already exited
	}
}

// terminableProcesses returns the processes in t that do not ignore SIGTERM.
func (t processTree) terminableProcesses() processTree {
	result := processTree{}
	for pid, p := range t {
		status, err := os.ReadFile(p.procPath("status")) // fails if the process has exited
		ignored, _ := strconv.ParseUint(statusField(status, "SigIgn:"), 16, 64)
		if err == nil && ignored&(1<<(unix.SIGTERM-1)) == 0 {
			result[pid] = p
		}
	}
	return result
}

// wait waits until all members have exited. It returns false if the limit expires or ctx is done
// first.
func (t processTree) wait(ctx context.Context, limit time.Duration) bool {
	ctx, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	for _, p := range t {
		for !p.hasExited() {
			if !sleep.For(ctx, 5*time.Millisecond) {
				return false
			}
		}
	}
	return true
}

// hasExited reports whether all threads of a process have exited. The remaining threads of a zombie
// may still hold its port.
func (p process) hasExited() bool {
	current, err := readProcess(p.pid)
	if isInconclusive(err) {
		return false
	}
	if err != nil {
		return true // the process is gone
	}
	if current.startTicks != p.startTicks {
		return true // another process has its PID
	}
	return current.isZombie() && current.threads <= 1
}
