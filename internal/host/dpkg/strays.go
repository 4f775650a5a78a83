// SPDX-License-Identifier: Apache-2.0

package dpkg

import (
	"context"
	"errors"
	"io"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"funlab.casa/omen/internal/host/localjobs"
	"funlab.casa/omen/internal/keylime/allowlist"
	"funlab.casa/omen/internal/shared/packagelist"
	"funlab.casa/omen/internal/util/lists"
)

// keylimeImage is the root directory of the Keylime agent. IMA logs its files by their paths inside it.
// An update keeps a copy with a suffix next to it.
const keylimeImage = "/opt/keylime-agent"

// searchedDirs are searched for stray programs. Elsewhere, a developer's checkout would hold back the host's policy.
var searchedDirs = []string{"/etc", "/opt", "/usr"}

// Strays returns the paths of the programs that no package has installed, or that have changed since. It searches
// below /etc, /usr and /opt, and among the [System.Jobs] of the system. It also returns what it cannot read. It
// reads every file of every package.
func (s System) Strays(ctx context.Context) (strays []string, err error) {
	intact, err := s.intactFiles(ctx)
	if err != nil {
		return nil, err
	}
	visit := func(path string, entry fs.DirEntry, err error) error {
		name := s.nameOf(path)
		if errors.Is(err, fs.ErrNotExist) { // deleted during the search
			return ctx.Err()
		}
		switch {
		case err != nil:
			strays = append(strays, name)
		case entry.IsDir() && isKeylimeImage(name):
			return fs.SkipDir
		case entry.Type().IsRegular() && !intact[allowlist.LoggedPath(name)] && mayRun(path, entry):
			strays = append(strays, name)
		}
		return ctx.Err()
	}
	for _, dir := range searchedDirs {
		if err := filepath.WalkDir(s.path(dir), visit); err != nil {
			return nil, err
		}
	}
	jobs, err := s.Jobs()
	isStray := func(name string) bool { return !intact[allowlist.LoggedPath(name)] }
	return append(strays, lists.Filter(jobs.System, isStray)...), err
}

// Jobs returns the executables of the host's cron jobs and own units, except those below /etc, /usr and /opt.
func (s System) Jobs() (localjobs.Executables, error) {
	jobs, err := localjobs.Find(s.Root)
	isElsewhere := func(name string) bool {
		return !slices.ContainsFunc(searchedDirs, func(dir string) bool { return strings.HasPrefix(name, dir+"/") })
	}
	return localjobs.Executables{System: lists.Filter(jobs.System, isElsewhere), Users: lists.Filter(jobs.Users, isElsewhere)}, err
}

func isKeylimeImage(name string) bool {
	return name == keylimeImage || strings.HasPrefix(name, keylimeImage+".")
}

// mayRun reports whether a file is a program, or cannot be read. Unlike a policy, it leaves out scripts
// without execute permission, which only an interpreter reads, and which IMA therefore never measures.
func mayRun(path string, entry fs.DirEntry) bool {
	info, err := entry.Info()
	if err != nil {
		return !errors.Is(err, fs.ErrNotExist)
	}
	// A user may have replaced the file with a FIFO since the walk has seen it.
	file, err := os.OpenFile(path, os.O_RDONLY|unix.O_NONBLOCK|unix.O_NOFOLLOW, 0)
	if err != nil {
		return !errors.Is(err, fs.ErrNotExist)
	}
	defer file.Close()
	head, err := io.ReadAll(io.LimitReader(file, 4))
	isScript := strings.HasPrefix(string(head), "#!")
	if isScript && info.Mode()&0o111 == 0 {
		return false
	}
	return err != nil || allowlist.IsProgram(path, info.Mode(), head)
}

// intactFiles returns the files that are as a package in [System.List] has them, under their names in the IMA log.
func (s System) intactFiles(ctx context.Context) (map[string]bool, error) {
	diversions, err := s.diversions()
	if err != nil {
		return nil, err
	}
	owned, err := s.query(ctx, packageFormat+"\n${db-fsys:Files}")
	if err != nil {
		return nil, err
	}
	conffiles, err := s.query(ctx, "${Conffiles}\n")
	if err != nil {
		return nil, err
	}
	differences, err := run(ctx, "dpkg", "--root="+s.path(), "--verify", "--verify-format=rpm")
	if exit, ok := errors.AsType[*exec.ExitError](err); ok && exit.ExitCode() == 1 {
		err = nil // a check has failed, as opposed to dpkg itself
	}
	if err != nil {
		return nil, err
	}
	intact := parseOwnedFiles(owned, diversions)
	for _, name := range slices.Concat(parseObsolete(conffiles), parseDifferences(differences)) {
		delete(intact, allowlist.LoggedPath(name))
	}
	for _, copied := range s.copies() {
		intact[allowlist.LoggedPath(copied.To)] = true
	}
	return intact, nil
}

// parseOwnedFiles parses a line for each package, followed by an indented line for each of its files.
func parseOwnedFiles(output string, diversions []packagelist.Diversion) map[string]bool {
	diverted := map[string]packagelist.Diversion{}
	for _, d := range diversions {
		diverted[d.From] = d
	}
	owned := map[string]bool{}
	var owner packagelist.Package
	var isListed bool
	for line := range strings.SplitSeq(output, "\n") {
		name, isFile := strings.CutPrefix(line, " ")
		if !isFile {
			owner, isListed = parsePackage(line)
			continue
		}
		if d, ok := diverted[name]; ok && d.By != owner.Name {
			name = d.To
		}
		if isListed {
			owned[allowlist.LoggedPath(name)] = true
		}
	}
	return owned
}

// parseObsolete returns the conffiles that dpkg keeps although the installed version of their package lacks
// them. Their lines have the form " PATH MD5 obsolete".
func parseObsolete(output string) (names []string) {
	for line := range strings.SplitSeq(output, "\n") {
		if rest, ok := strings.CutSuffix(line, " obsolete"); ok {
			name, _, _ := strings.CutLast(rest, " ")
			names = append(names, strings.TrimPrefix(name, " "))
		}
	}
	return names
}

// parseDifferences returns the paths in the output of "dpkg --verify", whose lines have the form
// "??5?????? c PATH".
func parseDifferences(output string) (names []string) {
	for line := range strings.SplitSeq(output, "\n") {
		if _, name, ok := strings.Cut(line, " /"); ok {
			names = append(names, "/"+name)
		}
	}
	return names
}

// AnyChanged reports whether one of the named files has been changed or deleted since the given time.
func (s System) AnyChanged(names []string, since time.Time) bool {
	return slices.ContainsFunc(names, func(name string) bool {
		changedAt, err := changeTime(s.path(name))
		return errors.Is(err, fs.ErrNotExist) || (changedAt.After(since) && changedAt.Before(time.Now()))
	})
}
