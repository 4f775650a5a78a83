// SPDX-License-Identifier: Apache-2.0

package keylimecontroller

import (
	"context"
	"maps"
	"strings"
	"sync/atomic"
	"time"

	"funlab.casa/omen/internal/keylime/allowlist"
	"funlab.casa/omen/internal/shared/keylimestate"
)

// The verifier names the files of a violation only in its own log. The controller therefore compares the host's
// IMA log with the policy. It does so in the background, because that host may stall on purpose.

const (
	// fileSearchWait is how long a poll waits for new searches, so that the first alarm usually has the files.
	fileSearchWait = 3 * time.Second
	// pollsPerFileSearch is the delay before a search that has failed is repeated.
	pollsPerFileSearch = 5

	maxConcurrentFileSearches = 2
)

// A fileSearch finds the files of one host's violation.
type fileSearch struct {
	host, policy  string // names
	uuid, address string // of the Keylime agent

	result atomic.Pointer[fileSearchResult]
}

type fileSearchResult struct {
	files   *keylimestate.ViolatingFiles // nil if the log has none
	retryAt time.Time                    // zero unless the search has failed
}

// nameViolatingFiles sets the files of each host whose violation OpenBao has without them.
func (p *poll) nameViolatingFiles(ctx context.Context) {
	searches := p.programs.fileSearches
	maps.DeleteFunc(searches, func(name string, s *fileSearch) bool {
		result := s.result.Load()
		isRetryDue := result != nil && !result.retryAt.IsZero() && time.Now().After(result.retryAt)
		return p.hosts[name] == nil || !p.hosts[name].needsViolatingFiles() || isRetryDue
	})
	var started []*fileSearch
	for name, h := range p.hosts {
		if h.needsViolatingFiles() && searches[name] == nil {
			searches[name] = &fileSearch{host: name, policy: h.status.Policy, uuid: h.status.UUID, address: h.status.Address}
			started = append(started, searches[name])
		}
	}
	if len(started) > 0 {
		p.startFileSearches(ctx, started)
	}
	for name, s := range searches {
		if result := s.result.Load(); result != nil {
			p.hosts[name].newViolatingFiles = result.files
		}
	}
}

func (h *hostState) needsViolatingFiles() bool {
	isAboutFiles := h.status.Violation && strings.Contains(h.status.Reason, "ima.validat")
	isSearchable := !h.status.Push && h.status.Policy != ""
	isNamed := h.Status.Violation && h.Violation != nil && h.Violation.Files != nil
	return isAboutFiles && isSearchable && !isNamed
}

// violatingFiles returns the files of the host's violation, or nil.
func (h *hostState) violatingFiles() *keylimestate.ViolatingFiles {
	if violation := h.OpenViolation(); violation != nil && violation.Files != nil {
		return violation.Files
	}
	return h.newViolatingFiles
}

// startFileSearches returns when the searches have finished, or after fileSearchWait.
func (p *poll) startFileSearches(ctx context.Context, searches []*fileSearch) {
	done := make(chan struct{})
	c, slots, retryDelay := p.Controller, p.programs.fileSearchSlots, pollsPerFileSearch*p.interval
	p.programs.start(ctx, func(ctx context.Context) {
		defer close(done)
		_ = c.withRunner(ctx, func(r *jobRunner) { // the poll reports an outage of the verifier
			runEach(ctx, r.log, slots, searches, func(s *fileSearch) {
				files, err := r.findViolatingFiles(ctx, s)
				if err != nil {
					r.log.Debug("cannot find the files of a violation", "host", s.host, "error", err)
					return
				}
				s.result.Store(&fileSearchResult{files: files})
			})
		})
		for _, s := range searches {
			s.result.CompareAndSwap(nil, &fileSearchResult{retryAt: time.Now().Add(retryDelay)})
		}
	})
	select {
	case <-done:
	case <-ctx.Done():
	case <-time.After(fileSearchWait):
		p.followUp = true
	}
}

func (r *jobRunner) findViolatingFiles(ctx context.Context, s *fileSearch) (*keylimestate.ViolatingFiles, error) {
	log := r.readLog(ctx, s.uuid, s.address)
	if log.err != nil {
		return nil, log.err
	}
	ctx, cancel := context.WithTimeout(ctx, logTimeout)
	defer cancel()
	text, err := r.verifier.Policy(ctx, s.policy)
	if err != nil {
		return nil, err
	}
	policy, err := allowlist.ParseEnforced(text)
	if err != nil {
		return nil, err
	}
	comparison, err := allowlist.Compare(ctx, policy, log.text)
	var names []string
	for _, missing := range comparison.Missing {
		if missing.Reason != allowlist.Malformed {
			names = append(names, missing.Name)
		}
	}
	return keylimestate.NewViolatingFiles(names), err
}

// describeFiles returns a sentence for the end of an alarm, where a host's long names hide no other host. files may be nil.
func describeFiles(host string, files *keylimestate.ViolatingFiles) string {
	if files == nil {
		return ""
	}
	return ". " + host + " " + files.Describe()
}
