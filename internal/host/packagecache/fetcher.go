// SPDX-License-Identifier: Apache-2.0

package packagecache

import (
	"cmp"
	"context"
	"errors"
	"io/fs"
	"log/slog"
	"maps"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"time"

	"funlab.casa/omen/internal/shared/packagelist"
	"funlab.casa/omen/internal/util/safefs"
	"funlab.casa/omen/internal/util/sleep"
)

const (
	defaultUpdateInterval = time.Minute
	defaultIdleTimeout    = 5 * time.Second
	scanInterval          = 100 * time.Millisecond

	// maxDownloads limits the packages that are downloaded or unpacked at once. A host has one of them at most.
	maxDownloads = 4

	packageLifetime = 90 * 24 * time.Hour // since the last use
	indexLifetime   = 7 * 24 * time.Hour  // since the last update
)

// A Fetcher is the program of [Unit]. It answers the requests of a [Client].
type Fetcher struct {
	Root string
	Log  *slog.Logger

	UpdateInterval time.Duration // between two updates of an index; one minute by default
	IdleTimeout    time.Duration // how long Run waits for another request; five seconds by default
}

// A run holds what the jobs of one [Fetcher.Run] share.
type run struct {
	Fetcher
	requests, answers, packages *safefs.Dir
	downloadSlots               chan struct{}

	mu        sync.Mutex
	indexes   map[string]*index
	downloads map[packagelist.Package]*download
}

// Run answers requests until none is left, and then deletes the files that have expired. Each host's request
// has its own goroutine, so that a long list delays only its own host.
func (f Fetcher) Run(ctx context.Context) error { return f.newRun().work(ctx) }

func (f Fetcher) newRun() *run {
	f.UpdateInterval = cmp.Or(f.UpdateInterval, defaultUpdateInterval)
	f.IdleTimeout = cmp.Or(f.IdleTimeout, defaultIdleTimeout)
	return &run{
		Fetcher: f, downloadSlots: make(chan struct{}, maxDownloads),
		indexes: map[string]*index{}, downloads: map[packagelist.Package]*download{},
	}
}

func (r *run) work(ctx context.Context) error {
	if err := r.createDirs(); err != nil {
		return err
	}
	defer func() { _ = os.RemoveAll(r.statePath(tempDir)) }()
	var err error
	if r.requests, err = safefs.Open(r.Root, requestsDir); err != nil {
		return err
	}
	defer r.requests.Close()
	if r.answers, err = safefs.Open(r.Root, stateDir+"/"+answersDir); err != nil {
		return err
	}
	defer r.answers.Close()
	if r.packages, err = safefs.Open(r.Root, stateDir+"/"+packagesDir); err != nil {
		return err
	}
	defer r.packages.Close()
	if err := r.serve(ctx); err != nil {
		return err
	}
	return r.removeExpired()
}

// createDirs also removes the temporary files of a run that was killed.
func (r *run) createDirs() error {
	if err := os.RemoveAll(r.statePath(tempDir)); err != nil {
		return err
	}
	for _, name := range []string{answersDir, packagesDir, indexesDir, tempDir} {
		if err := os.MkdirAll(r.statePath(name), 0o700); err != nil {
			return err
		}
	}
	return nil
}

func (r *run) removeExpired() error {
	lifetimes := map[string]time.Duration{answersDir: packageLifetime, packagesDir: packageLifetime, indexesDir: indexLifetime}
	for name, lifetime := range lifetimes {
		if err := removeOlder(r.statePath(name), lifetime); err != nil {
			return err
		}
	}
	return nil
}

func (r *run) statePath(names ...string) string {
	return filepath.Join(r.Root, stateDir, filepath.Join(names...))
}

// serve starts a job for each new request, until it has been idle for IdleTimeout.
func (r *run) serve(ctx context.Context) error {
	ctx, cancel := context.WithCancelCause(ctx)
	var jobs sync.WaitGroup
	defer jobs.Wait()
	defer cancel(nil)
	latest := map[string]string{} // each host's last request file
	var busy sync.Map             // the hosts that have a job
	for active := time.Now(); ; {
		files, err := r.requests.Names()
		if err != nil {
			return err
		}
		for _, file := range files {
			host, _, _ := strings.Cut(file, ".")
			isRequest := host != "" && file != configFile
			if !isRequest || latest[host] == file {
				continue
			}
			if _, isBusy := busy.LoadOrStore(host, true); isBusy {
				continue
			}
			latest[host] = file
			active = time.Now()
			jobs.Go(func() {
				defer busy.Delete(host)
				if err := r.answer(ctx, host, file); err != nil {
					cancel(err)
				}
			})
		}
		if !sleep.For(ctx, scanInterval) {
			break
		}
		if !isEmpty(&busy) {
			active = time.Now()
		} else if time.Since(active) >= r.IdleTimeout {
			break
		}
	}
	if err := context.Cause(ctx); !errors.Is(err, context.Canceled) {
		return err
	}
	return nil
}

func isEmpty(m *sync.Map) bool {
	for range m.Range {
		return false
	}
	return true
}

// answer works on one request file, and writes the host's answer. Its errors end the run.
func (r *run) answer(ctx context.Context, host, file string) error {
	previous, err := readAnswer(r.answers, host)
	if err != nil || previous.File == file {
		return err
	}
	j := &job{run: r, file: file}
	err = readJSON(r.requests, file, &j.request)
	if err == nil {
		err = readJSON(r.requests, configFile, &j.config)
	}
	if errors.Is(err, fs.ErrNotExist) { // the daemon has withdrawn the request
		return nil
	}
	if err != nil {
		return err
	}
	result := j.answer(ctx, previous)
	return writeJSON(r.answers, host, result)
}

// acquireIndex returns the shared index of a file of sources. The caller must pass it to releaseIndexes.
func (r *run) acquireIndex(source sourceFile, architecture string) *index {
	r.mu.Lock()
	defer r.mu.Unlock()
	name := digest([]string{source.path, source.text, source.auth, architecture})
	if r.indexes[name] == nil {
		r.indexes[name] = &index{lock: make(chan struct{}, 1), apt: apt{
			root: r.Root, dir: r.statePath(tempDir, name), lists: r.statePath(indexesDir, name, "lists"),
			source: source, architecture: architecture,
		}}
	}
	r.indexes[name].users++
	return r.indexes[name]
}

func (r *run) releaseIndexes(indexes []*index) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, x := range indexes {
		x.users--
	}
}

// forgetIdleIndexes frees the memory of the indexes that no job uses. Otherwise a host could make the unit
// hold those of all architectures, by naming others in each list.
func (r *run) forgetIdleIndexes() {
	r.mu.Lock()
	defer r.mu.Unlock()
	maps.DeleteFunc(r.indexes, func(_ string, x *index) bool { return x.users == 0 })
}

// removeOlder removes the entries of dir that have not been modified for the given time.
func removeOlder(dir string, lifetime time.Duration) error {
	entries, err := os.ReadDir(dir)
	if err != nil {
		return err
	}
	for _, entry := range entries {
		info, err := entry.Info()
		if err != nil {
			return err
		}
		if time.Since(info.ModTime()) <= lifetime {
			continue
		}
		if err := os.RemoveAll(filepath.Join(dir, entry.Name())); err != nil {
			return err
		}
	}
	return nil
}
