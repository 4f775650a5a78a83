// SPDX-License-Identifier: Apache-2.0

package auditlog

import (
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"syscall"

	"golang.org/x/sys/unix"

	"funlab.casa/omen/internal/util/lists"
	"funlab.casa/omen/internal/util/safefs"
)

// reopen signals OpenBao if it writes to a lost log, and returns that log's name. A sealed OpenBao has no log
// open, so it gets no signal. configured lists the files of all audit devices.
func reopen(pid int, configured []string) (lost string, err error) {
	process, err := os.FindProcess(pid) // holds a pidfd, so the signal cannot reach a later process with this ID
	if err != nil {
		return "", err
	}
	defer func() { _ = process.Release() }() // the end of the program releases it too
	if lost, err = findLostLog(pid, configured); lost == "" {
		return "", err
	}
	return lost, process.Signal(syscall.SIGHUP)
}

// findLostLog returns the present name of Omen's log, if OpenBao has it open and logFile no longer leads to it.
func findLostLog(pid int, configured []string) (lost string, err error) {
	dir := fmt.Sprintf("/proc/%d/fd", pid)
	entries, err := os.ReadDir(dir)
	if err != nil {
		return "", safefs.IgnoreNotExist(err)
	}
	otherLogs := lists.Subtract(configured, logFile)
	for _, entry := range entries {
		descriptor := filepath.Join(dir, entry.Name())
		info, err := os.Stat(descriptor)
		if err != nil || !info.Mode().IsRegular() { // OpenBao closes connections all the time
			continue
		}
		isAt := func(path string) bool {
			named, err := os.Stat(path)
			return err == nil && os.SameFile(info, named)
		}
		if isAt(logFile) {
			return "", nil
		}
		isStandardStream := entry.Name() == "1" || entry.Name() == "2" // an audit device may write there
		if isStandardStream || slices.ContainsFunc(otherLogs, isAt) {
			continue
		}
		name, _ := os.Readlink(descriptor) // empty if OpenBao has just closed the file
		// A log that was moved can have any name. It must be Omen's only if OpenBao should have that log open.
		wasMoved := slices.Contains(configured, logFile) && hasAuditEntries(descriptor)
		if hasOwnName(name) || wasMoved || wasRotatedBeside(otherLogs, name) {
			lost = name
		}
	}
	return lost, nil
}

// rotatedName matches the names that limit-audit-log.sh gives.
var rotatedName = regexp.MustCompile(`^audit-[1-9][0-9]*\.log( \(deleted\))?$`)

// hasOwnName reports whether an open file, as the kernel names it, is a deleted or rotated log in logDir.
func hasOwnName(path string) bool {
	dir, err := filepath.EvalSymlinks(logDir)
	if err != nil || filepath.Dir(path) != dir {
		return false
	}
	name := filepath.Base(path)
	return name == logName+" (deleted)" || rotatedName.MatchString(name)
}

// wasRotatedBeside reports whether limit-audit-log.sh has renamed one of the logs, in a directory that the site has given it.
func wasRotatedBeside(logs []string, path string) bool {
	return rotatedName.MatchString(filepath.Base(path)) && slices.ContainsFunc(logs, func(log string) bool {
		dir, err := filepath.EvalSymlinks(filepath.Dir(log))
		return err == nil && dir == filepath.Dir(path) && filepath.Base(log) == logName
	})
}

// auditEntry matches a part of every entry. OpenBao's storage and its own log lack it.
var auditEntry = regexp.MustCompile(`"time":"[^"]+","type":"(request|response)"`)

func hasAuditEntries(path string) bool {
	file, err := os.OpenFile(path, os.O_RDONLY|unix.O_NONBLOCK, 0)
	if err != nil {
		return false
	}
	defer file.Close()
	head := make([]byte, 512)
	length, _ := file.Read(head) // an empty log has lost nothing yet
	return auditEntry.Match(head[:length])
}
