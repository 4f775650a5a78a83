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
func (r Rival) String() string {
	return strings.Join(append([]string{r.Name + ": " + r.Reason}, r.Remarks...), "; ")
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
func (s Search) Find(ctx context.Context) ([]Rival, error) { return search(ctx, s, (*look).rivals) }

func (l *look) rivals() []Rival {
	var on, off []Rival
	told := map[string]bool{} // of one crontab the first line is enough
	for _, from := range slices.Concat(l.units(), l.cron(), l.left()) {
		r, found := l.judge(from)
		file, _, _ := strings.Cut(r.Name, ":")
		switch {
		case !found || told[file] || slices.Contains(l.Readers, r.Name) || slices.Contains(l.Readers, file):
		case r.Active:
			on = append(on, r)
		default:
			off = append(off, r)
		}
		told[file] = told[file] || found
	}
	return append(on, off...)
}

// Ours finds what is switched on and has omen-agent renew on this host, beside its own unit.
// The error says what could not be read.
func (s Search) Ours(ctx context.Context) ([]string, error) { return search(ctx, s, (*look).ours) }

func (l *look) ours() (found []string) {
	for _, from := range slices.Concat(l.units(), l.cron()) {
		renews := slices.ContainsFunc(from.lines, func(one line) bool { return renewal.MatchString(one.text) })
		if renews && from.on() {
			found = append(found, from.name)
		}
	}
	return found
}

// search runs one search, and returns its findings with the errors of reading.
func search[T any](ctx context.Context, s Search, find func(*look) []T) ([]T, error) {
	for _, folder := range s.Folders {
		if !path.IsAbs(folder) {
			return nil, fmt.Errorf("folder %q is not absolute", folder)
		}
	}
	root, err := os.OpenFile(cmp.Or(s.Root, "/"), unix.O_PATH|unix.O_DIRECTORY, 0)
	if err != nil {
		return nil, err
	}
	defer root.Close()
	l := &look{
		Search: s, files: &files{ctx: ctx, root: int(root.Fd()), left: maxBytes, kept: map[string][]line{}}, started: map[string]bool{},
		folders: anyOf(s.Folders, `)(?:[^A-Za-z0-9_.-]|$)`), mounts: anyOf(s.Mounts, `/(?:issue|sign|sign-verbatim))/`),
	}
	l.scripts = l.inside([]string{"/usr/local/bin", "/usr/local/sbin", "/root", "/root/bin"})
	found := find(l)
	return found, errors.Join(append(l.files.errs, ctx.Err())...)
}

// look is one search under way.
type look struct {
	Search
	files   *files
	folders *regexp.Regexp  // one of ours, named as a whole path
	mounts  *regexp.Regexp  // a request for a certificate: issue makes the key too, sign does not
	scripts []string        // in the usual places for local scripts
	started map[string]bool // those that something starts
}

// anyOf finds one of the words, and what has to stand behind it.
func anyOf(words []string, behind string) *regexp.Regexp {
	literal := []string{`[^\x00-\x{10FFFF}]`} // nothing is found where there is no word
	for _, word := range words {
		literal = append(literal, regexp.QuoteMeta(word))
	}
	return regexp.MustCompile("((?:" + strings.Join(literal, "|") + ")" + behind)
}
