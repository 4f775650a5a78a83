// SPDX-License-Identifier: Apache-2.0

// Package conflict names what else touches the certificates of a host: timers and services
// of systemd, lines and scripts of cron, and leftover scripts, that name the
// folder of a set or ask the same CA for certificates.
//
// It reads files, and finds what a person should look at. It does not prove anything, and
// nothing that it finds stops a renewal. The package starts nothing, changes nothing,
// reads a bounded number of bounded regular files, and never repeats a secret that it saw.
package conflict

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"path"
	"regexp"
	"slices"
	"strings"

	"golang.org/x/sys/unix"
)

// Rival is one unit, line or script that touches certificates of ours.
type Rival struct {
	Name    string   `json:"name"`              // a unit, or a file, of a crontab with its line
	Active  bool     `json:"active"`            // it is enabled, or runs now
	Reason  string   `json:"reason"`            // the file and line to look at, and what stands there
	Disable string   `json:"disable"`           // how to switch it off
	Remarks []string `json:"remarks,omitempty"` // what else is wrong with it
}

// String describes the rival in one line, without secrets.
func (j Rival) String() string {
	return strings.Join(append([]string{j.Name + ": " + j.Reason}, j.Remarks...), "; ")
}

// Search says what to look for.
type Search struct {
	Root    string   // "" for "/"; every path is inside it
	Folders []string // absolute: of the certificates
	Mounts  []string // PKI mounts, as "pki_int"
	Readers []string // units and files that a person has looked at already
	// Active picks the units that are active of those given, which no file says of a
	// timer; nil without systemd.
	Active func(ctx context.Context, units []string) ([]string, error)
}

// Find returns all rivals, those that are switched on first. The error says what could
// not be read; what was found is complete but for that.
func (s Search) Find(ctx context.Context) ([]Rival, error) {
	return runScan(ctx, s, (*scanner).findConflicts)
}

func (s *scanner) findConflicts() []Rival {
	var active, inactive []Rival
	reported := map[string]bool{} // of one crontab the first line is enough
	for _, c := range slices.Concat(s.unitCandidates(), s.cronCandidates(), s.scriptCandidates()) {
		job, found := s.evaluate(c)
		file, _, _ := strings.Cut(job.Name, ":")
		switch {
		case !found || reported[file] || slices.Contains(s.Readers, job.Name) || slices.Contains(s.Readers, file):
		case job.Active:
			active = append(active, job)
		default:
			inactive = append(inactive, job)
		}
		reported[file] = reported[file] || found
	}
	return append(active, inactive...)
}

// Ours finds what is switched on and has omen-agent renew on this host, beside its own unit.
// The error says what could not be read.
func (s Search) Ours(ctx context.Context) ([]string, error) {
	return runScan(ctx, s, (*scanner).findAgentJobs)
}

func (s *scanner) findAgentJobs() (found []string) {
	for _, c := range slices.Concat(s.unitCandidates(), s.cronCandidates()) {
		renews := slices.ContainsFunc(c.lines, func(line sourceLine) bool { return renewCommandPattern.MatchString(line.text) })
		if renews && c.isActive() {
			found = append(found, c.name)
		}
	}
	return found
}

// runScan runs one search, and returns its findings with the errors of reading.
func runScan[T any](ctx context.Context, search Search, find func(*scanner) []T) ([]T, error) {
	for _, dir := range search.Folders {
		if !path.IsAbs(dir) {
			return nil, fmt.Errorf("folder %q is not absolute", dir)
		}
	}
	root, err := os.OpenFile(cmp.Or(search.Root, "/"), unix.O_PATH|unix.O_DIRECTORY, 0)
	if err != nil {
		return nil, err
	}
	defer root.Close()
	sc := &scanner{
		Search: search, files: &fileReader{ctx: ctx, rootFD: int(root.Fd()), bytesLeft: maxTotalBytes, cache: map[string][]sourceLine{}}, referenced: map[string]bool{},
		dirPattern: compileAlternatives(search.Folders, `)(?:[^A-Za-z0-9_.-]|$)`), mountPattern: compileAlternatives(search.Mounts, `/(?:issue|sign|sign-verbatim))/`),
	}
	sc.localScripts = sc.listFiles([]string{"/usr/local/bin", "/usr/local/sbin", "/root", "/root/bin"})
	found := find(sc)
	return found, errors.Join(append(sc.files.errs, ctx.Err())...)
}

// scanner is one search under way.
type scanner struct {
	Search
	files        *fileReader
	dirPattern   *regexp.Regexp  // one of ours, named as a whole path
	mountPattern *regexp.Regexp  // a request for a certificate: issue makes the key too, sign does not
	localScripts []string        // in the usual places for local scripts
	referenced   map[string]bool // those that something starts
}

// compileAlternatives finds one of the words, and what has to stand behind it.
func compileAlternatives(words []string, suffixPattern string) *regexp.Regexp {
	alternatives := []string{`[^\x00-\x{10FFFF}]`} // nothing is found where there is no word
	for _, word := range words {
		alternatives = append(alternatives, regexp.QuoteMeta(word))
	}
	return regexp.MustCompile("((?:" + strings.Join(alternatives, "|") + ")" + suffixPattern)
}
