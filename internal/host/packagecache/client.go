// SPDX-License-Identifier: Apache-2.0

package packagecache

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"golang.org/x/sys/unix"

	"funlab.casa/omen/internal/keylime/allowlist"
	"funlab.casa/omen/internal/shared/keylimestate"
	"funlab.casa/omen/internal/shared/packagelist"
	"funlab.casa/omen/internal/util/safefs"
	"funlab.casa/omen/internal/util/termsafe"
)

const (
	// MaxDigests limits the distinct programs of one request's packages.
	MaxDigests = 40_000
	// maxDigestsRead limits the work for one request, including duplicates.
	maxDigestsRead = 10 * MaxDigests
	// skipsPerRead is the number of skipped digests that count as one. A server can have a hundred unused kernels.
	skipsPerRead = 10

	errorRetryDelay   = 30 * time.Second
	refusalRetryDelay = 15 * time.Minute

	// Once a host's failed downloads exceed maxDailyWaste bytes, they are retried only after wasteRetryDelay.
	// One broken file on a mirror would otherwise use up the host's daily limit within minutes.
	maxDailyWaste   = maxDailyDownload / 4
	wasteRetryDelay = 2 * time.Hour

	maxErrorLength = 400
)

// A Request names the packages of one host.
type Request struct {
	Host     string
	List     string // digest of the host's list; a new value makes the unit look for refused packages again
	Packages []Want // those at the end are the first to exceed [MaxDigests]
	// Kernels limits the modules in the results to these releases, unless it is empty. The cache keeps all modules.
	Kernels []string `json:"-"`
}

// A Want is a package that a host has, or is about to install.
type Want struct {
	packagelist.Package
	SHA256      string `json:",omitempty"` // of the host's .deb file, if it has one
	ConfigFiles bool   `json:",omitempty"` // whether the package is removed, but not purged
}

// State is the progress of one package.
type State int

// The possible values of [State].
const (
	Pending State = iota
	Resolved
	Refused
)

// A Result is the outcome for one [Want].
type Result struct {
	State    State
	Reason   keylimestate.RefusalReason // only for Refused
	Programs allowlist.List             // only for Resolved; from all signed builds of the version
	Kernels  []string                   // the releases of the package's modules; only with Request.Kernels
}

// A Client reads the cache, and asks the unit for the packages that the cache lacks. It is safe for
// concurrent use. Only one process may use a Client at a time.
type Client struct {
	root  string
	queue queue
}

// NewClient returns a client for the system at root. start is normally [StartUnit].
func NewClient(root string, start func(context.Context) error) *Client {
	return &Client{root: root, queue: queue{root: root, start: start}}
}

// Resolve returns a result for each of the request's packages, without waiting for the unit. Call it again
// while a result is Pending or Refused, because only that call retries.
//
// The results are valid even with an error, which says in one line why some are still Pending. A package is
// refused as unknown only if every source has been updated since the request.
func (c *Client) Resolve(ctx context.Context, request Request) ([]Result, error) {
	results := make([]Result, len(request.Packages))
	err := c.resolve(ctx, request, results)
	if err != nil && slices.ContainsFunc(results, Result.isPending) {
		return results, errors.New(termsafe.ShortLine(err.Error(), maxErrorLength))
	}
	return results, nil
}

func (r Result) isPending() bool { return r.State == Pending }

func (c *Client) resolve(ctx context.Context, request Request, results []Result) error {
	sources, err := readSources(c.root)
	if err != nil {
		return err
	}
	stored := storedRequest{Request: request, ID: digest(request), Sources: digest(sources), Time: time.Now()}
	last, err := c.lastAnswer(request.Host)
	if err != nil {
		return err
	}
	c.queue.acknowledge(request.Host, last.File)
	isAnswered := last.ID == stored.ID && last.Sources == stored.Sources
	hasAllBuilds := last.hasAllBuilds(stored.Sources)
	if !isAnswered {
		last = answer{}
	}
	if isAnswered || hasAllBuilds {
		if err := c.readResults(request, last, results); err != nil {
			return err
		}
	}
	if needsUnit(last, results) {
		err = c.queue.submit(ctx, stored)
	} else {
		c.queue.withdraw(request.Host)
	}
	if err == nil && last.Error != "" {
		return errors.New(last.Error)
	}
	return err
}

// hasAllBuilds reports whether the cache has every build of the packages that the answer is for. A new host, or a new
// source, may have another build of a version that is in the cache.
func (a answer) hasAllBuilds(sources string) bool { return a.Sources == sources && len(a.Failed) == 0 }

// needsUnit reports whether the unit must work on a request, given its answer to the same request, if any.
func needsUnit(last answer, results []Result) bool {
	isPending := slices.ContainsFunc(results, Result.isPending)
	hasError := last.Error != ""
	switch {
	case isPending && len(last.Failed) > 0 && last.Wasted > maxDailyWaste:
		return !isRecent(last.Time, wasteRetryDelay)
	case isPending && hasError:
		return !isRecent(last.Time, errorRetryDelay)
	case isPending:
		return true
	case hasError, len(last.Refused) > 0:
		return !isRecent(last.Time, refusalRetryDelay)
	}
	return false
}

// openState opens a subdirectory of stateDir. It returns nil if the unit has not created it.
func (c *Client) openState(name string) (*safefs.Dir, error) {
	state, err := safefs.Open(c.root, stateDir)
	if err != nil {
		return nil, safefs.IgnoreNotExist(err)
	}
	defer state.Close()
	dir, err := state.OpenSubdir(name)
	return dir, safefs.IgnoreNotExist(err)
}

func (c *Client) lastAnswer(host string) (answer, error) {
	answers, err := c.openState(answersDir)
	if answers == nil {
		return answer{}, err
	}
	defer answers.Close()
	markUsed(answers, digest(host))
	return readAnswer(answers, digest(host))
}

// readResults fills in the results from the cache and from the unit's answer.
func (c *Client) readResults(request Request, last answer, results []Result) error {
	packages, err := c.openState(packagesDir)
	if packages == nil {
		return err
	}
	defer packages.Close()
	var quota digestQuota
	for i, want := range request.Packages {
		if quota.isExceeded() {
			results[i] = Result{State: Refused, Reason: keylimestate.RefusedLimit}
			continue
		}
		cached, err := readWanted(packages, want, request.Kernels)
		if err != nil {
			return fmt.Errorf("read the programs of %s: %w", want.Package, err)
		}
		quota.read += len(cached.programs) + cached.skipped/skipsPerRead
		mayLackBuild := last.Failed[i] && want.SHA256 == ""
		switch {
		case cached.covers(want) && !mayLackBuild:
			markUsed(packages, digest(want.Package))
			results[i] = quota.admit(cached)
		case last.Refused[i] != "":
			results[i] = Result{State: Refused, Reason: knownReason(last.Refused[i])}
		}
	}
	return nil
}

// knownReason keeps the unit from putting a value into the controller's report that OpenBao would reject.
func knownReason(reason keylimestate.RefusalReason) keylimestate.RefusalReason {
	switch reason {
	case keylimestate.RefusedRebuilt, keylimestate.RefusedLimit, keylimestate.RefusedUnreadable:
		return reason
	}
	return keylimestate.RefusedUnknown
}

// A digestQuota counts the programs of one request.
type digestQuota struct {
	distinct allowlist.List
	read     int
}

func (q *digestQuota) isExceeded() bool {
	return len(q.distinct) > MaxDigests || q.read > maxDigestsRead
}

// admit returns the result for a package that is in the cache.
func (q *digestQuota) admit(cached excerpt) Result {
	if q.distinct == nil {
		q.distinct = allowlist.List{}
	}
	maps.Copy(q.distinct, cached.programs)
	if q.isExceeded() {
		return Result{State: Refused, Reason: keylimestate.RefusedLimit}
	}
	return Result{State: Resolved, Programs: cached.programs, Kernels: cached.kernels}
}

// markUsed postpones the expiry of one of the unit's files. It changes the file's time at most once a day.
func markUsed(dir *safefs.Dir, name string) {
	var stat unix.Stat_t
	err := unix.Fstatat(dir.FD(), name, &stat, unix.AT_SYMLINK_NOFOLLOW)
	if err == nil && !isRecent(time.Unix(stat.Mtim.Unix()), 24*time.Hour) {
		_ = unix.UtimesNanoAt(dir.FD(), name, nil, unix.AT_SYMLINK_NOFOLLOW) // the file is usable even so
	}
}
