// SPDX-License-Identifier: Apache-2.0

package packagecache

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"sync"
	"time"

	"funlab.casa/omen/internal/system/service"
	"funlab.casa/omen/internal/util/safefs"
	"funlab.casa/omen/internal/util/termsafe"
)

const (
	// Unit is the systemd unit that runs a [Fetcher].
	Unit = "omen-agent-packages.service"

	// startInterval limits the calls to systemd. It must be shorter than the time that an idle unit stays.
	startInterval = 2 * time.Second
	startTimeout  = 5 * time.Second
	// answerTimeout is how long a request may be unanswered before the operator hears of it.
	answerTimeout = 30 * time.Minute

	seeJournal = `see "journalctl -u ` + Unit + `"`
)

// StartUnit starts [Unit] if it is not running, and does not wait for it. It also returns an error if the
// unit's previous run has failed.
func StartUnit(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, startTimeout)
	defer cancel()
	states, err := service.States(ctx, []string{Unit})
	if err != nil {
		return err
	}
	if len(states) == 0 {
		return errors.New(Unit + " needs systemd, which is not running")
	}
	if err := service.BeginStart(ctx, Unit); err != nil {
		return fmt.Errorf("start %s: %w", Unit, err)
	}
	if states[0].Active == "failed" {
		return fmt.Errorf("%s has failed with the result %s: %s", Unit, states[0].Result, seeJournal)
	}
	return nil
}

// A queue keeps at most one file for each host in requestsDir, and keeps the unit running while they are unanswered.
type queue struct {
	root  string
	start func(context.Context) error

	mu      sync.Mutex
	open    map[string]openRequest // by host; nil until the files of earlier processes are removed
	started time.Time              // when start was last called
	failure error                  // start's last error since the unit has last answered
}

type openRequest struct {
	file, id, sources string
	since             time.Time
}

// submit stores the request unless the unit already has it, and starts the unit.
func (q *queue) submit(ctx context.Context, request storedRequest) error {
	q.mu.Lock()
	defer q.mu.Unlock()
	if open := q.open[request.Host]; open.id != request.ID || open.sources != request.Sources {
		if err := q.store(request); err != nil {
			return fmt.Errorf("write a request for %s: %w", Unit, err)
		}
	}
	if !isRecent(q.started, startInterval) {
		q.started = time.Now()
		if err := q.start(ctx); err != nil {
			q.failure = err
		}
	}
	if since := q.open[request.Host].since; q.failure == nil && time.Since(since) > answerTimeout {
		return fmt.Errorf("%s has not answered since %s: %s", Unit, termsafe.Time(since), seeJournal)
	}
	return q.failure
}

func (q *queue) store(request storedRequest) error {
	dir, err := q.openDir()
	if err != nil {
		return err
	}
	defer dir.Close()
	config, err := readAptConfig(q.root)
	if err != nil {
		return err
	}
	if err := writeJSON(dir, configFile, config); err != nil {
		return err
	}
	q.remove(request.Host)
	file := digest(request.Host) + "." + rand.Text()
	if err := writeJSON(dir, file, request); err != nil {
		return err
	}
	q.open[request.Host] = openRequest{file: file, id: request.ID, sources: request.Sources, since: request.Time}
	return nil
}

// openDir creates and opens requestsDir. It never replaces the directory, which a running unit has mounted.
func (q *queue) openDir() (*safefs.Dir, error) {
	path := filepath.Join(q.root, requestsDir)
	if err := os.MkdirAll(path, 0o700); err != nil {
		return nil, err
	}
	if err := os.Chmod(filepath.Dir(path), 0o700); err != nil {
		return nil, err
	}
	if err := os.Chmod(path, 0o755); err != nil {
		return nil, err
	}
	if q.open == nil {
		stale, _ := filepath.Glob(filepath.Join(path, "*"))
		for _, file := range stale {
			_ = os.Remove(file) // the unit answers a leftover request only once
		}
		q.open = map[string]openRequest{}
	}
	return safefs.Open(q.root, requestsDir)
}

// acknowledge removes the host's request if it is the file that the unit has answered.
func (q *queue) acknowledge(host, file string) {
	q.mu.Lock()
	defer q.mu.Unlock()
	if open, ok := q.open[host]; ok && open.file == file {
		q.failure = nil
		q.remove(host)
	}
}

// withdraw removes the request of a host that has all its results, which may be before the unit's answer.
func (q *queue) withdraw(host string) {
	q.mu.Lock()
	defer q.mu.Unlock()
	if _, ok := q.open[host]; ok {
		q.failure = nil
	}
	q.remove(host)
}

func (q *queue) remove(host string) {
	if open, ok := q.open[host]; ok {
		_ = os.Remove(filepath.Join(q.root, requestsDir, open.file)) // the unit answers a leftover request only once
		delete(q.open, host)
	}
}
