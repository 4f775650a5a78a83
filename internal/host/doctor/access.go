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
	"funlab.casa/omen/internal/util/termsafe"
)

// node returns the file of the TPM's device or socket, and false for a network address.
func (p *exam) node() (path string, isFile bool) {
	device := p.device()
	if socket, found := strings.CutPrefix(device, "unix:"); found {
		return socket, true
	}
	return device, strings.HasPrefix(device, "/")
}

// checkAccess looks at the device, and at the one without resource manager beside it.
func checkAccess(_ context.Context, p *exam) []Result {
	path, isFile := p.node()
	if !isFile {
		return warning(p.device(), "let the TPM listen where only this host connects, as on 127.0.0.1", "a network socket: every program that can connect can use the TPM")
	}
	return eachOf(slices.Compact([]string{path, unmanaged(path)}), "there is no such device", p.access)
}

func (p *exam) access(path string) []Result {
	var stat unix.Stat_t
	err := unix.Stat(path, &stat)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err != nil {
		return p.failed(path, err)
	}
	mode := stat.Mode & 0o777
	seen := fmt.Sprintf("mode %04o, user %d", mode, stat.Uid)
	if mode&0o060 != 0 {
		seen += ", group " + p.group(int(stat.Gid))
	}
	if mode&0o006 != 0 && passable(filepath.Dir(path)) {
		return warning(path, termsafe.Command("chmod", "o-rw", path)+"; for a device add a udev rule too, or the next boot restores the mode", "%s: every user of this host can use it", seen)
	}
	return ok(path, "%s", seen)
}

// passable reports that every user can enter a folder and those above it.
func passable(folder string) bool {
	for ; ; folder = filepath.Dir(folder) {
		info, err := os.Stat(folder)
		if err != nil || info.Mode().Perm()&0o001 == 0 {
			return false
		}
		if folder == "/" {
			return true
		}
	}
}

// maxAccounts bounds the group file, in bytes.
const maxAccounts = 1 << 20

// rows are the lines of a file of accounts with this number of fields.
func (p *exam) rows(file string, fields int) (rows [][]string) {
	text, err := safefs.ReadFile(p.under(file), maxAccounts)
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

// group describes a group with its members, by group(5) and passwd(5).
func (p *exam) group(gid int) string {
	number := strconv.Itoa(gid)
	for _, group := range p.rows("/etc/group", 4) {
		if group[2] != number {
			continue
		}
		members := strings.FieldsFunc(group[3], func(r rune) bool { return r == ',' })
		for _, user := range p.rows("/etc/passwd", 7) {
			if user[3] == number {
				members = append(members, user[0])
			}
		}
		return fmt.Sprintf("%s (members: %s)", group[0], cmp.Or(strings.Join(members, ", "), "none"))
	}
	return number
}

// checkHolders looks for programs that bypass the resource manager, which blocks it.
func checkHolders(_ context.Context, p *exam) []Result {
	path, isFile := p.node()
	if !isFile {
		return notApplicable("%s is not a file: cannot see who is connected", p.device())
	}
	watched := unmanaged(path)
	if strings.HasPrefix(p.device(), "unix:") {
		watched = path + ".lock" // our programs hold it while they are connected
	}
	held := collect(holders(watched), func(holder string) []Result {
		return warning(watched, "", "held open by %s: commands wait or fail", holder)
	})
	if os.Geteuid() != 0 { // the open files of other users are hidden
		return or(held, notApplicable(rootAlone))
	}
	return or(held, ok(path, "no program has exclusive access"))
}

// unmanaged returns the same TPM's device without the resource manager.
func unmanaged(path string) string { return strings.Replace(path, "/dev/tpmrm", "/dev/tpm", 1) }

// holders returns the other processes that have a file open.
func holders(path string) []string {
	links, _ := filepath.Glob("/proc/[0-9]*/fd/*") // the pattern is valid
	var found []string
	for _, link := range links {
		if target, err := os.Readlink(link); err != nil || target != path {
			continue
		}
		pid := strings.Split(link, "/")[2]
		name, err := safefs.ReadFile("/proc/"+pid+"/comm", 64)
		if holder := fmt.Sprintf("process %s (%s)", pid, bytes.TrimSpace(name)); err == nil && pid != strconv.Itoa(os.Getpid()) && !slices.Contains(found, holder) {
			found = append(found, holder)
		}
	}
	return found
}
