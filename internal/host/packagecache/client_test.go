// SPDX-License-Identifier: Apache-2.0

package packagecache

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"syscall"
	"testing"
	"time"

	"funlab.casa/omen/internal/keylime/allowlist"
	"funlab.casa/omen/internal/testutil/aptrepo"
	"funlab.casa/omen/internal/testutil/must"
)

func TestRefusalIsRetried(t *testing.T) {
	for name, retry := range map[string]func(*fixture, *Request){
		"later":       func(f *fixture, _ *Request) { f.ageAnswer("web", refusalRetryDelay) },
		"new list":    func(_ *fixture, r *Request) { r.List = "new" },
		"new sources": func(f *fixture, _ *Request) { f.write(SourcesDir+"/new.list", "") },
	} {
		t.Run(name, func(t *testing.T) {
			f := newFixture(t)
			request := Request{Host: "web", Packages: []Want{named("tool")}}
			f.expect("unknown")(f.resolve("web", named("tool")))
			f.publish("tool")
			f.expect("unknown")(f.resolve("web", named("tool")))

			retry(f, &request)
			must.Get(f.client.Resolve(t.Context(), request))(t)
			must.OK(t, f.fetcher.Run(t.Context()))
			f.expect("resolved")(f.client.Resolve(t.Context(), request))
		})
	}
}

func TestLostCacheIsPendingAndDownloadedAgain(t *testing.T) {
	for name, lose := range map[string]func(*fixture, Want) error{
		"directory": func(f *fixture, _ Want) error { return os.RemoveAll(f.root + stateDir) },
		"file":      func(f *fixture, w Want) error { return os.Remove(f.recordPath(w)) },
		"content":   func(f *fixture, w Want) error { return os.Truncate(f.recordPath(w), 80) },
	} {
		t.Run(name, func(t *testing.T) {
			f := newFixture(t)
			tool := f.publish("tool")
			f.expect("resolved")(f.resolve("web", tool))
			must.OK(t, lose(f, tool))
			f.expect("pending")(f.ask("web", tool))
			f.expect("resolved")(f.resolve("web", tool))
		})
	}
}

func TestUnitsFilesAreNotTrusted(t *testing.T) {
	symlink := func(path string) error { return os.Symlink(path+".moved", path) }
	for name, test := range map[string]struct {
		isDir   bool
		replace func(path string) error
	}{
		"symlink":           {false, symlink},
		"directory symlink": {true, symlink},
		"hard link":         {false, func(path string) error { return os.Link(path+".moved", path) }},
		"FIFO":              {false, func(path string) error { return syscall.Mkfifo(path, 0o600) }},
		"large file":        {false, func(path string) error { return os.WriteFile(path, make([]byte, maxFileSize+1), 0o600) }},
	} {
		t.Run(name, func(t *testing.T) {
			f := newFixture(t)
			tool := f.publish("tool")
			f.expect("resolved")(f.resolve("web", tool))
			path := f.recordPath(tool)
			if test.isDir {
				path = filepath.Dir(path)
			}
			must.OK(t, os.Rename(path, path+".moved"), test.replace(path))
			f.expectError("pending", packagesDir)(f.ask("web", tool))
		})
	}
}

func TestUnitsTextIsSanitized(t *testing.T) {
	f := newFixture(t)
	f.expect("unknown")(f.resolve("web", named("tool")))
	f.editAnswer("web", func(a *answer) { a.Refused[0] = "invented" })
	f.expect("unknown")(f.ask("web", named("tool")))
	f.editAnswer("web", func(a *answer) { a.Refused, a.Error = nil, "one\ntwo\x1b" })
	f.expectError("pending", "one two\uFFFD")(f.ask("web", named("tool")))
}

func TestDigestsAreLimited(t *testing.T) {
	f := newFixture(t)
	small, large, larger := f.publish("small"), f.publish("large"), f.publish("larger")
	f.expect("resolved resolved resolved")(f.resolve("web", small, large, larger))
	programs := allowlist.List{}
	for i := range MaxDigests {
		programs[entry(fmt.Sprint("/usr/lib/", i), "")] = true
	}
	must.OK(t, os.WriteFile(f.recordPath(large), record{builds: []string{"0"}, programs: programs}.encode(), 0o600))
	removed := Want{Package: large.Package, ConfigFiles: true}

	f.expect("resolved resolved")(f.ask("web", large, large))
	f.expect("resolved limit limit")(f.ask("web", small, large, larger))
	f.expect("resolved resolved")(f.ask("web", small, removed))

	stateAfter := func(count int, want Want) State {
		return must.Get(f.ask("web", slices.Repeat([]Want{want}, count)...))(t)[count-1].State
	}
	const tooMany = maxDigestsRead/MaxDigests + 1
	if stateAfter(tooMany, large) != Refused || stateAfter(tooMany*skipsPerRead, removed) != Refused {
		t.Error("the client reads any number of digests")
	}
	if rebuilt := (Want{Package: large.Package, SHA256: "1"}); stateAfter(tooMany+1, rebuilt) != Refused {
		t.Error("the client reads any number of digests for builds that it lacks")
	}
	if stateAfter(tooMany, removed) != Resolved { // as large as a hundred kernels
		t.Error("removed kernels block every installation")
	}
}

func TestCacheKeepsKernelsThatResultsLeaveOut(t *testing.T) {
	const kernels, modules = 30, 4241 // as in Debian 13
	f := newFixture(t)
	request := Request{Host: "web", Kernels: []string{"6.12.7"}}
	for i := range kernels {
		request.Packages = append(request.Packages, Want{Package: f.repo.Add(t, aptrepo.Package{Name: fmt.Sprint("linux-", i)}).Package})
	}
	f.repo.Publish(t)
	must.Get(f.resolve("web", request.Packages...))(t)
	for i, want := range request.Packages {
		programs := allowlist.List{entry(fmt.Sprint("/boot/vmlinuz-6.12.", i), ""): true}
		for module := range modules {
			programs[entry(fmt.Sprintf("/usr/lib/modules/6.12.%d/kernel/%d.ko.xz", i, module), "")] = true
		}
		must.OK(t, os.WriteFile(f.recordPath(want), record{builds: []string{"0"}, programs: programs}.encode(), 0o600))
		must.OK(t, os.Chtimes(f.recordPath(want), time.Time{}, time.Now().Add(-packageLifetime-time.Hour)))
	}
	for _, running := range []int{7, 20} {
		request.Kernels = []string{fmt.Sprint("6.12.", running)}
		for i, result := range must.Get(f.client.Resolve(t.Context(), request))(t) {
			want := 1
			if i == running {
				want += modules
			}
			if result.State != Resolved || len(result.Programs) != want || !slices.Equal(result.Kernels, []string{fmt.Sprint("6.12.", i)}) {
				t.Fatalf("kernel %d: state %d, %d programs, releases %q", i, result.State, len(result.Programs), result.Kernels)
			}
		}
		must.OK(t, f.fetcher.Run(t.Context())) // deletes what has expired
	}
}

func TestFailingUnitIsAnErrorUntilItAnswers(t *testing.T) {
	f := newFixture(t)
	tool := f.publish("tool")
	failure := errors.New("the unit has failed")
	f.client = NewClient(f.root, func(context.Context) error { return failure })
	f.expectError("pending", "the unit has failed")(f.ask("web", tool))

	failure = nil // the unit is running again, but may fail again
	f.client.queue.started = time.Time{}
	f.expectError("pending", "the unit has failed")(f.ask("web", tool))
	f.expect("resolved")(f.resolve("web", tool))
	f.expect("pending")(f.ask("db", tool))
}

func TestUnitsFailureIsForgottenOnceNothingIsPending(t *testing.T) {
	f := newFixture(t)
	first, second := f.publish("first"), f.publish("second")
	f.expect("resolved")(f.resolve("web", first))
	f.client.queue.failure = errors.New("the unit has failed")
	f.expectError("pending", "the unit has failed")(f.ask("web", second))
	f.expect("resolved")(f.ask("web", first))
	f.expect("pending")(f.ask("web", second))
}

func TestSilentUnitBecomesAnError(t *testing.T) {
	f := newFixture(t)
	f.expect("pending")(f.ask("web", named("tool")))
	open := f.client.queue.open["web"]
	open.since = open.since.Add(-answerTimeout)
	f.client.queue.open["web"] = open
	f.expectError("pending", "has not answered")(f.ask("web", named("tool")))
}

func TestHostHasOneRequestThatOthersCannotRead(t *testing.T) {
	f := newFixture(t)
	must.OK(t, os.MkdirAll(f.root+requestsDir, 0o755))
	f.expect("pending")(f.ask("../web", named("first")))
	f.client = NewClient(f.root, f.client.queue.start)
	f.expect("pending")(f.ask("../web", named("second")))
	f.expect("pending")(f.ask("../web", named("third")))
	if count := f.requestCount(); count != 1 {
		t.Errorf("%d requests, want 1", count)
	}
	if mode := must.Get(os.Stat(f.root + filepath.Dir(requestsDir)))(t).Mode().Perm(); mode != 0o700 {
		t.Errorf("the directory above the requests has the mode %o", mode)
	}
}
