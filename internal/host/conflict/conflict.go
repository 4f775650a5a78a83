// SPDX-License-Identifier: Apache-2.0

// Package conflict finds other jobs on a host that may modify the certificates that omen-agent
// manages. It scans systemd units, cron jobs and leftover scripts for references to a certificate
// directory, and for certificate requests to the same CA. Start reading at [Search.Find].
//
// The results are heuristic warnings for the operator, and never block a renewal. The package does
// not run or modify anything. It reads only regular files, limits their number and size, and never
// includes a secret in its results.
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

// Job is a systemd unit, crontab line or script that may modify the managed certificates.
type Job struct {
	Name    string   `json:"name"`              // unit name, script path or crontab position (file:line)
	Active  bool     `json:"active"`            // the job is enabled or currently running
	Reason  string   `json:"reason"`            // file, line number and description of each match
	Disable string   `json:"disable"`           // a sentence that says what the job must not do
	Remarks []string `json:"remarks,omitempty"` // additional warnings, such as a hard-coded token
}

// String describes the job in one line. The description contains no secrets.
func (j Job) String() string {
	return strings.Join(append([]string{j.Name + ": " + j.Reason}, j.Remarks...), "; ")
}

// Search holds the parameters of a scan.
type Search struct {
	Root    string   // directory that all paths are resolved in; "" means "/"
	Folders []string // absolute paths of the certificate directories
	Mounts  []string // PKI mount paths, such as "pki_int"
	Readers []string // units and files that only read the certificates, according to the operator
	// Active returns the subset of units that systemd reports as active. Unit files do not show
	// whether a timer has been started. Active is nil on a host without systemd.
	Active func(ctx context.Context, units []string) ([]string, error)
}

// Find returns all conflicting jobs, with the active jobs first. If some files cannot be read, it
// returns an error along with the jobs that it found in the other files.
func (s Search) Find(ctx context.Context) ([]Job, error) {
	return runScan(ctx, s, (*scanner).findConflicts)
}

func (s *scanner) findConflicts() []Job {
	var active, inactive []Job
	reportedFiles := map[string]bool{} // report only the first matching line of each crontab
	for _, c := range slices.Concat(s.unitCandidates(), s.cronCandidates(), s.scriptCandidates()) {
		job, found := s.evaluate(c)
		file, _, _ := strings.Cut(job.Name, ":")
		switch {
		case !found || reportedFiles[file] || slices.Contains(s.Readers, job.Name) || slices.Contains(s.Readers, file):
		case job.Active:
			active = append(active, job)
		default:
			inactive = append(inactive, job)
		}
		reportedFiles[file] = reportedFiles[file] || found
	}
	return append(active, inactive...)
}

// FindAgentJobs returns the names of the active units and cron jobs that renew certificates by
// running omen-agent, other than the agent's own unit. The error lists the files that could not be
// read.
func (s Search) FindAgentJobs(ctx context.Context) ([]string, error) {
	return runScan(ctx, s, (*scanner).findAgentJobs)
}

func (s *scanner) findAgentJobs() (found []string) {
	for _, c := range slices.Concat(s.unitCandidates(), s.cronCandidates()) {
		runsRenewal := slices.ContainsFunc(c.lines, func(line sourceLine) bool { return renewCommandPattern.MatchString(line.text) })
		if runsRenewal && c.isActive() {
			found = append(found, c.name)
		}
	}
	return found
}

// runScan creates a scanner for search and calls find with it. It returns the results of find along
// with any read errors.
func runScan[T any](ctx context.Context, search Search, find func(*scanner) []T) ([]T, error) {
	for _, dir := range search.Folders {
		if !path.IsAbs(dir) {
			return nil, fmt.Errorf("directory %q is not an absolute path", dir)
		}
	}
	root, err := os.OpenFile(cmp.Or(search.Root, "/"), unix.O_PATH|unix.O_DIRECTORY, 0)
	if err != nil {
		return nil, err
	}
	defer root.Close()
	sc := &scanner{
		Search: search, files: &fileReader{ctx: ctx, rootFD: int(root.Fd()), bytesLeft: maxTotalBytes, cache: map[string][]sourceLine{}}, referencedPaths: map[string]bool{},
		dirPattern: compileAlternatives(search.Folders, `)(?:[^A-Za-z0-9_.-]|$)`), mountPattern: compileAlternatives(search.Mounts, `/(?:issue|sign|sign-verbatim))/`),
	}
	sc.localScripts = sc.listFiles([]string{"/usr/local/bin", "/usr/local/sbin", "/root", "/root/bin"})
	found := find(sc)
	return found, errors.Join(append(sc.files.errs, ctx.Err())...)
}

// scanner holds the state of one scan.
type scanner struct {
	Search
	files           *fileReader
	dirPattern      *regexp.Regexp  // matches the full path of a certificate directory
	mountPattern    *regexp.Regexp  // matches a mount's issue, sign or sign-verbatim path
	localScripts    []string        // files in the usual directories for local scripts
	referencedPaths map[string]bool // files that another job refers to
}

// compileAlternatives returns a regular expression that matches any of the literal words, followed
// by suffixPattern. The expression opens a capture group before the word, and suffixPattern must
// contain its closing parenthesis.
func compileAlternatives(words []string, suffixPattern string) *regexp.Regexp {
	// Start with an alternative that never matches, so that an empty list of words matches nothing.
	alternatives := []string{`[^\x00-\x{10FFFF}]`}
	for _, word := range words {
		alternatives = append(alternatives, regexp.QuoteMeta(word))
	}
	return regexp.MustCompile("((?:" + strings.Join(alternatives, "|") + ")" + suffixPattern)
}
