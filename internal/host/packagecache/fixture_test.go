// SPDX-License-Identifier: Apache-2.0

package packagecache

import (
	"cmp"
	"context"
	"crypto/sha256"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"funlab.casa/omen/internal/keylime/allowlist"
	"funlab.casa/omen/internal/shared/packagelist"
	"funlab.casa/omen/internal/testutil/aptrepo"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/wait"
	"funlab.casa/omen/internal/util/safefs"
)

// A fixture is a tenant's host with one signed source. The test decides when the unit runs.
type fixture struct {
	t       testing.TB
	root    string
	repo    *aptrepo.Repository
	client  *Client
	fetcher Fetcher
}

func newFixture(t *testing.T) *fixture {
	t.Helper()
	t.Parallel()
	return newTenant(t)
}

func newTenant(t testing.TB) *fixture {
	t.Helper()
	f := &fixture{t: t, repo: aptrepo.New(t), root: t.TempDir()}
	f.client = NewClient(f.root, func(context.Context) error { return nil })
	f.fetcher = Fetcher{Root: f.root, Log: slog.New(slog.NewTextHandler(t.Output(), nil)), UpdateInterval: 1, IdleTimeout: 1}
	f.write(sourcesFile, f.repo.Source())
	return f
}

const sourcesFile = "/etc/apt/sources.list.d/test.sources"

func (f *fixture) write(path, content string) {
	f.t.Helper()
	must.OK(f.t, os.MkdirAll(filepath.Dir(f.root+path), 0o755))
	must.OK(f.t, os.WriteFile(f.root+path, []byte(content), 0o600))
}

// publish adds a package whose program is /usr/bin/NAME, with the package's name as its content.
func (f *fixture) publish(name string) Want { return publishIn(f.t, f.repo, name, name).installed() }

type published packagelist.File

func (p published) installed() Want { return Want{Package: p.Package} }
func (p published) incoming() Want  { return Want{Package: p.Package, SHA256: p.SHA256} }

func publishIn(t testing.TB, repo *aptrepo.Repository, name, content string) published {
	t.Helper()
	file := repo.Add(t, aptrepo.Package{Name: name, Files: map[string]string{"/usr/bin/" + name: content}})
	repo.Publish(t)
	return published(file)
}

func named(name string) Want {
	return Want{Name: name, Architecture: "all", Version: "1"}
}

func entry(path, content string) allowlist.Entry {
	return allowlist.Entry{Path: path, Digest: fmt.Sprintf("%x", sha256.Sum256([]byte(content)))}
}

// ask calls the client once.
func (f *fixture) ask(host string, wants ...Want) ([]Result, error) {
	return f.client.Resolve(f.t.Context(), Request{Host: host, Packages: wants})
}

// resolve returns the client's results after one run of the unit.
func (f *fixture) resolve(host string, wants ...Want) ([]Result, error) {
	f.t.Helper()
	_, _ = f.ask(host, wants...) // an error may be from an earlier run
	must.OK(f.t, f.fetcher.Run(f.t.Context()))
	return f.ask(host, wants...)
}

// runInBackground runs the unit until the test ends.
func (f *fixture) runInBackground() {
	fetcher := f.fetcher
	fetcher.IdleTimeout = time.Hour
	var running sync.WaitGroup
	f.t.Cleanup(running.Wait)
	running.Go(func() {
		if err := fetcher.Run(f.t.Context()); err != nil {
			f.t.Error(err)
		}
	})
}

func (f *fixture) waitUntilResolved(host string, want Want) {
	f.t.Helper()
	wait.For(f.t, 2*time.Minute, want.String()+" is resolved", func() bool {
		return must.Get(f.ask(host, want))(f.t)[0].State == Resolved
	})
}

// expect returns a function that compares results with a summary such as "resolved unknown pending".
func (f *fixture) expect(summary string) func([]Result, error) []Result {
	return f.expectError(summary, "")
}

func (f *fixture) expectError(summary, message string) func([]Result, error) []Result {
	return func(results []Result, err error) []Result {
		f.t.Helper()
		var words []string
		for _, r := range results {
			words = append(words, cmp.Or(string(r.Reason), []string{"pending", "resolved", "refused"}[r.State]))
		}
		got := strings.Join(words, " ")
		if got != summary || (err == nil) != (message == "") || !strings.Contains(fmt.Sprint(err), message) {
			f.t.Fatalf("got %q with the error %v, want %q with %q", got, err, summary, message)
		}
		return results
	}
}

func (f *fixture) expectDownloads(want int) {
	f.t.Helper()
	if got := f.repo.Downloads(); got != want {
		f.t.Errorf("%d downloads, want %d", got, want)
	}
}

// editAnswer changes what the unit has stored about a host, to let time pass or to use up a limit.
func (f *fixture) editAnswer(host string, edit func(*answer)) {
	f.t.Helper()
	dir := must.Get(safefs.Open(f.root, stateDir+"/"+answersDir))(f.t)
	defer dir.Close()
	stored := must.Get(readAnswer(dir, digest(host)))(f.t)
	edit(&stored)
	must.OK(f.t, writeJSON(dir, digest(host), stored))
}

func (f *fixture) ageAnswer(host string, age time.Duration) {
	f.editAnswer(host, func(a *answer) { a.Time = a.Time.Add(-age) })
}

func (f *fixture) recordPath(want Want) string {
	return filepath.Join(f.root+stateDir, packagesDir, digest(want.Package))
}

func (f *fixture) requestCount() int {
	return len(must.Get(filepath.Glob(f.root + requestsDir + "/*.[A-Z2-7]*"))(f.t))
}
