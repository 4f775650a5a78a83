// SPDX-License-Identifier: Apache-2.0

// Package localjobs finds the executables that a host's cron jobs and its own systemd units run directly. It runs
// and changes nothing. Start with [Find].
//
// It does not follow what such an executable runs in turn, and leaves out a script that a job passes to an
// interpreter, which IMA does not measure.
package localjobs

import (
	"fmt"
	"maps"
	"math"
	"os"
	"path"
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	"golang.org/x/sys/unix"

	"funlab.casa/omen/internal/system/unitfile"
	"funlab.casa/omen/internal/util/lists"
	"funlab.casa/omen/internal/util/safefs"
)

const (
	userCrontabs = "/var/spool/cron/crontabs"
	defaultPath  = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin"

	maxFileSize = 256 << 10
	// maxUserSteps limits the files and the bytes of scripts that one user's crontab makes the search look at.
	maxUserSteps = 100_000
)

// Executables holds sorted paths without symlinks. They include the programs of packages.
type Executables struct {
	System []string // from root's crontab, /etc/cron* and the site's units
	Users  []string // only from the crontabs of other users
}

// Find searches the host whose root directory is root. It skips what it cannot read.
func Find(root string) (Executables, error) {
	root, err := filepath.EvalSymlinks(filepath.Join("/", root))
	if err != nil {
		return Executables{}, err
	}
	fd, err := unix.Open(root, unix.O_PATH|unix.O_CLOEXEC, 0)
	if err != nil {
		return Executables{}, fmt.Errorf("open %s: %w", root, err)
	}
	defer unix.Close(fd)
	s := &search{root: root, rootFD: fd, found: map[string]bool{}, steps: math.MaxInt}
	s.homes = parseHomes(s.read("/etc/passwd"))
	s.searchSystem()
	system := slices.Sorted(maps.Keys(s.found))
	for _, file := range s.list(userCrontabs) {
		if path.Base(file) == "root" {
			continue
		}
		s.steps = maxUserSteps
		s.searchCrontab(s.read(file), userFormat, path.Base(file))
	}
	return Executables{System: system, Users: lists.Subtract(slices.Sorted(maps.Keys(s.found)), system...)}, nil
}

type search struct {
	root   string
	rootFD int
	homes  map[string]string // by the user's name
	found  map[string]bool
	steps  int // that are left
}

// spend reports whether the search may take that many further steps.
func (s *search) spend(steps int) bool {
	s.steps -= steps
	return s.steps >= 0
}

func (s *search) searchSystem() {
	s.searchCrontab(s.read(userCrontabs+"/root"), userFormat, "root")
	s.searchCrontab(s.read("/etc/anacrontab"), anacronFormat, "root")
	for _, file := range append(s.listParts("/etc/cron.d"), "/etc/crontab") {
		s.searchCrontab(s.read(file), systemFormat, "root")
	}
	for period := range strings.FieldsSeq("hourly daily weekly monthly yearly") {
		for _, file := range s.listParts("/etc/cron." + period) {
			if text := s.read(file); s.add(file) && shellScriptPattern.MatchString(text) {
				s.searchScript(text, newShell("/", s.homes["root"]))
			}
		}
	}
	for _, dir := range []string{"/etc/systemd/system", "/usr/local/lib/systemd/system"} {
		for _, file := range s.list(dir) {
			s.searchUnit(file)
		}
	}
}

var shellScriptPattern = regexp.MustCompile(`^#!.*[/ ](?:ba|da)?sh\b`)

// searchUnit searches a unit with its drop-ins. file may also be the drop-ins' directory of a package's unit.
func (s *search) searchUnit(file string) {
	file = strings.TrimSuffix(file, ".d")
	if !slices.Contains([]string{".service", ".socket"}, path.Ext(file)) {
		return
	}
	text := s.read(file)
	for _, dropIn := range s.list(file + ".d") {
		if path.Ext(dropIn) == ".conf" {
			text += "\n" + s.read(dropIn)
		}
	}
	commands := map[string][]string{} // by key, because an empty value resets its list
	sh := newShell("/", s.homes["root"])
	for _, setting := range unitfile.Parse(text) {
		value := strings.ReplaceAll(setting.Value, "%h", s.homes["root"])
		switch {
		case setting.Key == "WorkingDirectory":
			sh.dir = strings.TrimPrefix(value, "-")
		case strings.HasPrefix(setting.Key, "Exec") && value == "":
			delete(commands, setting.Key)
		case strings.HasPrefix(setting.Key, "Exec"):
			commands[setting.Key] = append(commands[setting.Key], strings.TrimLeft(value, "@-:+!|"))
		}
	}
	for _, lines := range commands {
		s.searchScript(strings.Join(lines, "\n"), sh)
	}
}

// add records a file if it is executable, and reports whether it is.
func (s *search) add(name string) bool {
	if !s.spend(1) {
		return false
	}
	fd, err := safefs.OpenInRoot(s.rootFD, name, unix.O_PATH)
	if err != nil {
		return false
	}
	defer unix.Close(fd)
	var stat unix.Stat_t
	if unix.Fstat(fd, &stat) != nil || stat.Mode&unix.S_IFMT != unix.S_IFREG || stat.Mode&0o111 == 0 {
		return false
	}
	resolved, err := os.Readlink(fmt.Sprint("/proc/self/fd/", fd))
	if err == nil {
		s.found[path.Join("/", strings.TrimPrefix(resolved, s.root))] = true
	}
	return true
}

func (s *search) read(name string) string {
	text, _ := safefs.ReadFileInRoot(s.rootFD, name, maxFileSize)
	return string(text)
}

// list returns the sorted paths of a directory's entries.
func (s *search) list(dir string) (paths []string) {
	const maxEntries = 5000 // a user's job may name any directory
	if !s.spend(maxEntries) {
		return nil
	}
	fd, err := safefs.OpenInRoot(s.rootFD, dir, unix.O_RDONLY|unix.O_DIRECTORY)
	if err != nil {
		return nil
	}
	file := os.NewFile(uintptr(fd), dir)
	defer file.Close()
	names, _ := file.Readdirnames(maxEntries)
	for _, name := range names {
		paths = append(paths, path.Join(dir, name))
	}
	slices.Sort(paths)
	return paths
}

var partPattern = regexp.MustCompile(`/[\w-]+$`)

// listParts leaves out the names that cron and run-parts skip, such as those of backups.
func (s *search) listParts(dir string) []string {
	return lists.Filter(s.list(dir), partPattern.MatchString)
}

func parseHomes(passwd string) map[string]string {
	homes := map[string]string{"root": "/root"}
	for line := range strings.Lines(passwd) {
		if fields := strings.Split(line, ":"); len(fields) > 5 {
			homes[fields[0]] = fields[5]
		}
	}
	return homes
}
