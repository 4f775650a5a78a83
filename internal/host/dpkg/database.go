// SPDX-License-Identifier: Apache-2.0

// Package dpkg reads what dpkg has installed on a host, what it is about to install, and which programs it
// does not know. It changes nothing.
//
// Start with [System.List]. incoming.go describes package files, arguments.go finds those files in dpkg's
// command line, copies.go finds copies of packages' programs, and strays.go searches for programs outside of packages.
package dpkg

import (
	"cmp"
	"context"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"funlab.casa/omen/internal/shared/packagelist"
	"funlab.casa/omen/internal/util/safefs"
	"funlab.casa/omen/internal/util/sysquery"
)

const adminDir = "/var/lib/dpkg"

// System is a host that dpkg manages.
type System struct {
	Root string // the directory that stands for /
}

func (s System) path(names ...string) string {
	return filepath.Join("/", s.Root, filepath.Join(names...))
}

// nameOf reverses [System.path].
func (s System) nameOf(path string) string {
	return filepath.Join("/", strings.TrimPrefix(path, s.path()))
}

// run returns the output of one of dpkg's programs, even if the program has failed.
func run(ctx context.Context, program string, args ...string) (string, error) {
	cmd := exec.CommandContext(ctx, "/usr/bin/"+program, args...)
	cmd.Env = []string{"LC_ALL=C", "PATH=/usr/sbin:/usr/bin:/sbin:/bin"}
	cmd.WaitDelay = time.Second
	output, err := sysquery.Output(cmd)
	if err != nil {
		err = fmt.Errorf("run %s: %w", program, err)
	}
	return string(output), err
}

const packageFormat = "${Package} ${Architecture} ${Version} ${Architecture-Variant}"

// parsePackage parses the output of packageFormat. It reports whether a list can name the package.
func parsePackage(text string) (packagelist.Package, bool) {
	fields := strings.Split(text, " ")
	if len(fields) != 4 {
		return packagelist.Package{}, false
	}
	p := packagelist.Package{Name: fields[0], Architecture: cmp.Or(fields[3], fields[1]), Version: fields[2]}
	return p, p.IsValid()
}

func (s System) query(ctx context.Context, format string) (string, error) {
	return run(ctx, "dpkg-query", "--admindir="+s.path(adminDir), "--show", "--showformat="+format)
}

// List returns the packages and diversions in dpkg's database, and the copies of their programs. It leaves out those
// that a list cannot name, so that they cannot block every installation. Their programs count as [System.Strays].
func (s System) List(ctx context.Context) (packagelist.List, error) {
	output, err := s.query(ctx, "${db:Status-Status} "+packageFormat+"\n")
	if err != nil {
		return packagelist.List{}, err
	}
	list := parseStatus(output)
	list.Kernel = s.runningKernel()
	diversions, err := s.diversions()
	list.Diversions = append(diversions, s.copies()...)
	return list, err
}

// runningKernel returns "" if the release is unknown, or if a list cannot name it.
func (s System) runningKernel() string {
	text, _ := os.ReadFile(s.path("/proc/sys/kernel/osrelease"))
	if release := strings.TrimSpace(string(text)); packagelist.ValidKernel(release) {
		return release
	}
	return ""
}

func parseStatus(output string) (list packagelist.List) {
	for line := range strings.SplitSeq(output, "\n") {
		state, rest, _ := strings.Cut(line, " ")
		p, ok := parsePackage(rest)
		if !ok || state == "not-installed" {
			continue
		}
		if state == "config-files" {
			list.ConfigFiles = append(list.ConfigFiles, p)
		} else { // dpkg runs the scripts of a partly installed package, too
			list.Installed = append(list.Installed, p)
		}
	}
	return list
}

// diversions reads dpkg's file, because the output of dpkg-divert is ambiguous for paths with spaces.
func (s System) diversions() ([]packagelist.Diversion, error) {
	data, err := os.ReadFile(s.path(adminDir, "diversions"))
	return parseDiversions(string(data)), safefs.IgnoreNotExist(err)
}

// DivertedPrograms returns the diversions that have moved a program, and the copies of programs.
func (s System) DivertedPrograms() ([]packagelist.Diversion, error) {
	diversions, err := s.diversions()
	diversions = slices.DeleteFunc(diversions, func(d packagelist.Diversion) bool {
		info, err := os.Lstat(s.path(d.To))
		return err != nil || !info.Mode().IsRegular() || !mayRun(s.path(d.To), fs.FileInfoToDirEntry(info))
	})
	return append(diversions, s.copies()...), err
}

func parseDiversions(text string) (diversions []packagelist.Diversion) {
	const local = ":" // in place of a package, if the administrator has diverted the file
	for lines := range slices.Chunk(strings.Split(text, "\n"), 3) {
		if len(lines) < 3 {
			break
		}
		d := packagelist.Diversion{From: lines[0], To: lines[1], By: strings.TrimPrefix(lines[2], local)}
		if d.IsValid() {
			diversions = append(diversions, d)
		}
	}
	return diversions
}

// Stamp returns a value that changes whenever dpkg writes its database. It starts no program.
func (s System) Stamp() (stamp string) {
	for _, name := range []string{"status", "diversions"} {
		var stat unix.Stat_t
		err := unix.Stat(s.path(adminDir, name), &stat)
		stamp += fmt.Sprintln(stat.Ino, stat.Size, stat.Ctim, err)
	}
	return stamp
}

// IsBusy reports whether apt or dpkg is running. It takes no lock, because that would make them fail.
func (s System) IsBusy() (bool, error) {
	for _, name := range []string{"lock-frontend", "lock"} {
		if locked, err := isLocked(s.path(adminDir, name)); locked || err != nil {
			return locked, err
		}
	}
	return false, nil
}

func isLocked(path string) (bool, error) {
	file, err := os.Open(path)
	if err != nil {
		return false, safefs.IgnoreNotExist(err)
	}
	defer file.Close()
	lock := unix.Flock_t{Type: unix.F_RDLCK}
	if err := unix.FcntlFlock(file.Fd(), unix.F_OFD_GETLK, &lock); err != nil {
		return false, fmt.Errorf("check the lock of %s: %w", path, err)
	}
	return lock.Type != unix.F_UNLCK, nil
}
