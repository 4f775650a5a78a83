// SPDX-License-Identifier: Apache-2.0

package main

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"os/user"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"time"
)

// restartMain implements the "restart" subcommand, the baseline for a service restart. It sends
// SIGTERM to every process in the session of the PID in pidFile. As soon as they have exited, it
// starts program again as the user keylime.
func restartMain(pidFile, log, program string) int {
	if err := restartService(pidFile, log, program); err != nil {
		fmt.Fprintln(os.Stderr, "restart:", err)
		return 1
	}
	return 0
}

func restartService(pidFile, log, program string) error {
	text, err := os.ReadFile(pidFile)
	if err != nil {
		return err
	}
	session := strings.TrimSpace(string(text))
	if err := terminateSession(session); err != nil {
		return err
	}
	return startService(pidFile, log, program)
}

// terminateSession sends SIGTERM to the processes of a session and waits for them to exit. It sends
// SIGKILL after 10 seconds, and fails after 20.
func terminateSession(session string) error {
	start := time.Now()
	pids := sessionPIDs(session)
	if len(pids) == 0 {
		return fmt.Errorf("session %s has no process", session)
	}
	signalAll := func(sig syscall.Signal) {
		for _, pid := range sessionPIDs(session) {
			_ = syscall.Kill(pid, sig) // the process may have exited already
		}
	}
	signalAll(syscall.SIGTERM)
	for len(sessionPIDs(session)) > 0 {
		if time.Since(start) > 20*time.Second {
			return fmt.Errorf("session %s does not end", session)
		}
		if time.Since(start) > 10*time.Second {
			signalAll(syscall.SIGKILL)
		}
		// Poll, because wait(2) works only for child processes.
		time.Sleep(time.Millisecond)
	}
	return nil
}

// sessionPIDs returns the PIDs of a session's processes, excluding zombies.
func sessionPIDs(session string) []int {
	paths, err := filepath.Glob("/proc/[0-9]*/stat")
	if err != nil {
		return nil
	}
	var pids []int
	for _, path := range paths {
		stat, err := os.ReadFile(path)
		if err != nil {
			continue
		}
		_, rest, _ := strings.Cut(string(stat), ") ")
		fields := strings.Fields(rest) // state, ppid, pgrp, session
		if len(fields) < 4 || fields[3] != session || fields[0] == "Z" {
			continue
		}
		if pid, err := strconv.Atoi(filepath.Base(filepath.Dir(path))); err == nil {
			pids = append(pids, pid)
		}
	}
	return pids
}

func startService(pidFile, log, program string) error {
	account, err := user.Lookup("keylime")
	if err != nil {
		return err
	}
	uid, errUID := strconv.ParseUint(account.Uid, 10, 32)
	gid, errGID := strconv.ParseUint(account.Gid, 10, 32)
	out, err := os.OpenFile(log, os.O_APPEND|os.O_WRONLY, 0)
	if err = errors.Join(errUID, errGID, err); err != nil {
		return err
	}
	defer out.Close() //nolint:errcheck // the service has its own copy of the descriptor
	// The command has no context, because the service must outlive this program.
	cmd := &exec.Cmd{Path: program, Args: []string{program}, Dir: "/", Stdout: out, Stderr: out}
	cmd.Env = []string{"PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin", "LANG=C.UTF-8", "HOME=" + account.HomeDir, "USER=keylime", "LOGNAME=keylime"}
	cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true, Credential: &syscall.Credential{Uid: uint32(uid), Gid: uint32(gid)}}
	if err := cmd.Start(); err != nil {
		return err
	}
	return os.WriteFile(pidFile, []byte(strconv.Itoa(cmd.Process.Pid)+"\n"), 0o644)
}
