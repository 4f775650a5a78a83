// SPDX-License-Identifier: Apache-2.0

package doctor

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"

	"funlab.casa/omen/internal/util/safefs"
)

// devicePath returns the path of the TPM's device node or Unix socket. isFile is false if the TPM
// has a network address.
func (env *checkEnv) devicePath() (path string, isFile bool) {
	device := env.device()
	if socket, found := strings.CutPrefix(device, "unix:"); found {
		return socket, true
	}
	return device, strings.HasPrefix(device, "/")
}

// checkDeviceAccess reports who can open the TPM device. It also checks the raw device, which
// bypasses the kernel's resource manager.
func checkDeviceAccess(_ context.Context, env *checkEnv) []Result {
	path, isFile := env.devicePath()
	if !isFile {
		return warningResult(env.device(), "make the TPM listen on an address that only this host can reach, such as 127.0.0.1", "the TPM is on a network socket, so any program that can connect to it can use the TPM")
	}
	return checkEach(slices.Compact([]string{path, rawDevicePath(path)}), "there is no such device", env.checkDevicePermissions)
}

func (env *checkEnv) checkDevicePermissions(path string) []Result {
	var stat unix.Stat_t
	err := unix.Stat(path, &stat)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err != nil {
		return env.errorResultFor(path, err)
	}
	mode := stat.Mode & 0o777
	message := fmt.Sprintf("mode %04o, user %d", mode, stat.Uid)
	if mode&0o060 != 0 {
		message += ", group " + env.describeGroup(int(stat.Gid))
	}
	if mode&0o006 != 0 && isWorldTraversable(filepath.Dir(path)) {
		return warningResult(path, "only root and the group tss should have access. For a device, a udev rule sets the mode at each boot", "%s, so every user of this host can use the TPM", message)
	}
	return okResult(path, "%s", message)
}

// isWorldTraversable reports whether every user has execute permission on dir and on all of its
// parents.
func isWorldTraversable(dir string) bool {
	for ; ; dir = filepath.Dir(dir) {
		info, err := os.Stat(dir)
		if err != nil || info.Mode().Perm()&0o001 == 0 {
			return false
		}
		if dir == "/" {
			return true
		}
	}
}

// maxAccountFileSize is the size limit for /etc/group and /etc/passwd, in bytes.
const maxAccountFileSize = 1 << 20

// readAccountFile returns the colon-separated fields of each line in file. It skips lines with the
// wrong number of fields, and returns nil if the file cannot be read.
func (env *checkEnv) readAccountFile(file string, fields int) (rows [][]string) {
	text, err := safefs.ReadFile(env.hostPath(file), maxAccountFileSize)
	if err != nil {
		return nil
	}
	for line := range strings.Lines(string(text)) {
		if row := strings.Split(strings.TrimSpace(line), ":"); len(row) == fields {
			rows = append(rows, row)
		}
	}
	return rows
}

// describeGroup returns the name and the members of a group, from /etc/group and /etc/passwd. It
// returns the GID if the group is not listed.
func (env *checkEnv) describeGroup(gid int) string {
	gidText := strconv.Itoa(gid)
	for _, group := range env.readAccountFile("/etc/group", 4) {
		if group[2] != gidText {
			continue
		}
		members := strings.FieldsFunc(group[3], func(r rune) bool { return r == ',' })
		for _, user := range env.readAccountFile("/etc/passwd", 7) {
			if user[3] == gidText {
				members = append(members, user[0])
			}
		}
		return fmt.Sprintf("%s (members: %s)", group[0], cmp.Or(strings.Join(members, ", "), "none"))
	}
	return gidText
}

// checkDeviceHolders warns about processes that hold a TPM which serves only one program at a time. The
// kernel's resource manager is not such a TPM, and a program that has the raw device open, such as
// tpm2-abrmd, does not block it.
func checkDeviceHolders(_ context.Context, env *checkEnv) []Result {
	path, isFile := env.devicePath()
	if !isFile {
		return notApplicable("%s is not a file, so its clients cannot be listed", env.device())
	}
	if strings.HasPrefix(path, "/dev/tpmrm") {
		return okResult(path, "programs can share this device")
	}
	watchedPath := path
	if strings.HasPrefix(env.device(), "unix:") {
		// Omen's programs hold this lock while they are connected to the socket.
		watchedPath = path + ".lock"
	}
	results := collectResults(processesWithFileOpen(watchedPath), func(holder string) []Result {
		return warningResult(watchedPath, "", "held open by %s, so TPM commands will wait or fail", holder)
	})
	// Only root can see the open files of other users' processes.
	if os.Geteuid() != 0 {
		return resultsOr(results, notApplicable(msgNeedsRoot))
	}
	return resultsOr(results, okResult(path, "no program has exclusive access"))
}

// rawDevicePath maps /dev/tpmrmN to /dev/tpmN, the same TPM without the resource manager. It
// returns other paths unchanged.
func rawDevicePath(path string) string { return strings.Replace(path, "/dev/tpmrm", "/dev/tpm", 1) }

// processesWithFileOpen returns the PID and name of every other process that has path open.
func processesWithFileOpen(path string) []string {
	fdLinks, _ := filepath.Glob("/proc/[0-9]*/fd/*") // Glob fails only on a malformed pattern
	var holders []string
	for _, link := range fdLinks {
		if target, err := os.Readlink(link); err != nil || target != path {
			continue
		}
		pid := strings.Split(link, "/")[2]
		name, err := safefs.ReadFile("/proc/"+pid+"/comm", 64)
		if err != nil || pid == strconv.Itoa(os.Getpid()) {
			continue
		}
		holder := fmt.Sprintf("process %s (%s)", pid, bytes.TrimSpace(name))
		if !slices.Contains(holders, holder) {
			holders = append(holders, holder)
		}
	}
	return holders
}
