// SPDX-License-Identifier: Apache-2.0

package packagecache

import (
	"bytes"
	"crypto/rand"
	"fmt"
	"maps"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"funlab.casa/omen/internal/keylime/allowlist"
	"funlab.casa/omen/internal/testutil/aptrepo"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/testenv"
	"funlab.casa/omen/internal/testutil/wait"
)

func failWith(status int, suffix string) func(http.ResponseWriter, *http.Request) bool {
	return func(w http.ResponseWriter, r *http.Request) bool {
		if !strings.HasSuffix(r.URL.Path, suffix) {
			return false
		}
		http.Error(w, "out of order", status)
		return true
	}
}

func TestSignedPackageResolvesToItsPrograms(t *testing.T) {
	f := newFixture(t)
	file := published(f.repo.Add(t, aptrepo.Package{
		Name: "g++", Version: "1:2.0~rc1+b1", Architecture: "arm64",
		Files: map[string]string{"/lib/tool": "a", "/etc/init.d/tool": "b"},
	}))
	f.repo.Publish(t)
	removed := Want{Package: file.Package, ConfigFiles: true}
	f.expect("pending")(f.ask("web", file.incoming()))
	results := f.expect("resolved resolved")(f.resolve("web", file.incoming(), removed))
	for i, want := range []allowlist.List{
		{entry("/usr/lib/tool", "a"): true, entry("/etc/init.d/tool", "b"): true},
		{entry("/etc/init.d/tool", "b"): true},
	} {
		if !maps.Equal(results[i].Programs, want) {
			t.Errorf("result %d has %v, want %v", i, results[i].Programs, want)
		}
	}
	f.expect("resolved")(f.ask("web", file.installed()))
	f.expectDownloads(1)
	if count := f.requestCount(); count != 0 {
		t.Errorf("%d requests are left", count)
	}
}

func TestHostsShareOneDownload(t *testing.T) {
	f := newFixture(t)
	tool := f.publish("tool")
	for i := range 20 {
		f.expect("pending")(f.ask(fmt.Sprint("web", i), tool))
	}
	must.OK(t, f.fetcher.Run(t.Context()))
	for i := range 20 {
		f.expect("resolved")(f.ask(fmt.Sprint("web", i), tool))
	}
	f.expectDownloads(1)
	if updates := f.repo.Updates(); updates != 1 {
		t.Errorf("%d updates of the index, want 1", updates)
	}
}

func TestUnknownPackageDownloadsNothingAndBlocksNoOther(t *testing.T) {
	f := newFixture(t)
	tool := f.publish("tool")
	f.publish("tool2")
	otherVersion, otherArchitecture := tool, tool
	otherVersion.Version = "2"
	otherArchitecture.Architecture = "vax"
	f.expect("unknown unknown unknown resolved")(f.resolve("web", named("to.+"), otherVersion, otherArchitecture, tool))
	f.expectDownloads(1)
}

func TestRebuiltPackageIsRefused(t *testing.T) {
	f := newFixture(t)
	tool := f.publish("tool")
	tool.SHA256 = strings.Repeat("0", 64)
	f.expect("rebuilt")(f.resolve("web", tool))
}

func TestAllBuildsOfOneVersionCount(t *testing.T) {
	for name, test := range map[string]struct {
		host        string
		isNewSource bool
	}{
		"new source": {"web", true},
		"new host":   {"db", false},
	} {
		t.Run(name, func(t *testing.T) {
			f := newFixture(t)
			other := aptrepo.New(t)
			if !test.isNewSource {
				f.write(SourcesDir+"/other.sources", other.Source())
			}
			tool := f.publish("tool")
			f.expect("resolved")(f.resolve("web", tool))

			otherBuild := publishIn(t, other, "tool", "other build")
			f.write(SourcesDir+"/other.sources", other.Source())
			f.expect("pending")(f.ask(test.host, tool))

			other.Intercept(failWith(http.StatusNotFound, ".deb"))
			f.expectError("pending", "404")(f.resolve(test.host, tool))
			f.expect("pending pending")(f.ask(test.host, tool, otherBuild.incoming()))

			other.Intercept(nil)
			programs := f.expect("resolved resolved")(f.resolve(test.host, tool, otherBuild.incoming()))[0].Programs
			if !programs[entry("/usr/bin/tool", "tool")] || !programs[entry("/usr/bin/tool", "other build")] {
				t.Errorf("want both builds in %v", programs)
			}
			f.expectDownloads(1)
		})
	}
}

func TestPackageStaysResolvedAfterLeavingTheArchive(t *testing.T) {
	f := newFixture(t)
	tool := f.publish("tool")
	f.expect("resolved")(f.resolve("web", tool))
	f.repo.Remove(tool.Package)
	f.repo.Publish(t)
	f.expect("resolved unknown")(f.resolve("db", tool, named("other")))
}

func TestMissingPackageWaitsForRateLimitedUpdate(t *testing.T) {
	f := newFixture(t)
	f.fetcher.UpdateInterval = time.Hour
	first, second := f.publish("first"), f.publish("second")
	f.expect("resolved")(f.resolve("web", first))

	late := f.publish("late")
	f.expect("pending pending")(f.ask("db", late, second))
	f.runInBackground()
	wait.For(t, 2*time.Minute, "the listed package is downloaded", func() bool { return f.repo.Downloads() == 2 })
	f.waitUntilResolved("mail", second)
	f.expect("pending pending")(f.ask("db", late, second))
	if updates := f.repo.Updates(); updates != 1 {
		t.Errorf("%d updates of the index, want 1", updates)
	}
}

func TestMissingPackageCausesUpdateAfterItsRequest(t *testing.T) {
	f := newFixture(t)
	f.expect("resolved")(f.resolve("web", f.publish("first")))
	late := f.publish("late")
	f.expect("pending")(f.ask("web", late))
	// The last update counts as recent for this request, but its interval is over when the unit starts.
	last := must.Get(filepath.Glob(f.root + stateDir + "/indexes/*/update.json"))(t)[0]
	f.fetcher.UpdateInterval = time.Since(must.Get(os.Stat(last))(t).ModTime()) + 100*time.Millisecond
	f.expect("resolved")(f.resolve("web", late))
}

func TestOutageIsAnErrorAndNoRefusal(t *testing.T) {
	for _, suffix := range []string{"/InRelease", "/Packages", ".deb"} {
		t.Run(suffix, func(t *testing.T) {
			f := newFixture(t)
			old := f.publish("old")
			f.expect("resolved")(f.resolve("web", old))
			tool := f.publish("tool")
			f.repo.Intercept(failWith(http.StatusServiceUnavailable, suffix))
			f.expectError("resolved pending", sourcesFile)(f.resolve("web", old, tool))
			f.repo.Intercept(nil)
			f.ageAnswer("web", errorRetryDelay)
			f.expect("resolved resolved")(f.resolve("web", old, tool))
		})
	}
}

func TestBrokenSourceDoesNotBlockOtherSources(t *testing.T) {
	f := newFixture(t)
	f.write(SourcesDir+"/broken.list", "deb\n")
	tool := f.publish("tool")
	f.expect("resolved")(f.resolve("web", tool))
	f.expectError("resolved pending", "broken.list")(f.resolve("web", tool, named("other")))
}

func TestJobStopsDownloadingFromFailingMirror(t *testing.T) {
	f := newFixture(t)
	wants := []Want{f.publish("a1"), f.publish("a2"), f.publish("a3"), f.publish("a4")}
	f.repo.Intercept(failWith(http.StatusNotFound, ".deb"))
	f.expect("pending pending pending pending")(f.ask("db", wants...))
	f.expectError("pending pending pending pending", "a1")(f.resolve("web", wants...))
	f.expectDownloads(maxFailedDownloads)
}

func TestSourceThatNeedsNoSignatureIsIgnored(t *testing.T) {
	for name, source := range map[string]string{
		"trusted.list":     "deb [ arch=amd64 trusted=yes ] %s ./\n",
		"insecure.list":    "deb [allow-insecure=yes] %s ./\n",
		"trusted.sources":  "Types: deb\nURIs: %s\n# comment\nSuites: ./\ntrusted : True\n",
		"insecure.sources": "Types: deb\nURIs: %s\nSuites: ./\nAllow-Insecure: yes\n",
	} {
		t.Run(name, func(t *testing.T) {
			f := newFixture(t)
			unsigned := aptrepo.New(t)
			tool := publishIn(t, unsigned, "tool", "tool")
			must.OK(t, os.Remove(unsigned.Dir+"/InRelease"))
			f.write(SourcesDir+"/"+name, fmt.Sprintf(source, unsigned.URL))
			f.expect("unknown")(f.resolve("web", tool.installed()))
		})
	}
}

func TestUnverifiedIndexIsNotUsed(t *testing.T) {
	for name, tamper := range map[string]func(*fixture){
		"no signature":  func(f *fixture) { must.OK(f.t, os.Remove(f.repo.Dir+"/InRelease")) },
		"another key":   func(f *fixture) { must.OK(f.t, os.Rename(aptrepo.New(f.t).Key, f.repo.Key)) },
		"changed index": func(f *fixture) { replaceInFile(f.t, f.repo.Dir+"/Packages", "Description: test", "Description: evil") },
	} {
		t.Run(name, func(t *testing.T) {
			f := newFixture(t)
			f.write("/etc/apt/apt.conf.d/99insecure", `Acquire::AllowInsecureRepositories "true"; APT::Get::AllowUnauthenticated "true";`)
			tool := f.publish("tool")
			tamper(f)
			f.expectError("pending", "update the package indexes")(f.resolve("web", tool))
			f.expectDownloads(0)
		})
	}
}

// apt would itself list such an index, if a setting ever let it download one.
func TestIndexWithoutSignatureIsNotListed(t *testing.T) {
	f := newFixture(t)
	f.publish("tool")
	must.OK(t, os.Remove(f.repo.Dir+"/InRelease"))
	a := apt{root: f.root, dir: t.TempDir(), lists: t.TempDir(), source: sourceFile{path: sourcesFile, text: f.repo.Source()}, architecture: "amd64"}
	must.OK(t, a.configure(t.Context(), aptConfig{}))
	replaceInFile(t, a.dir+"/apt.conf", `AllowInsecureRepositories "false"`, `AllowInsecureRepositories "true"`)
	must.OK(t, a.update(t.Context()))
	downloaded := must.Get(filepath.Glob(a.lists + "/*Packages"))(t)
	if listed := must.Get(a.verifiedIndexes(t.Context()))(t); len(downloaded) != 1 || len(listed) != 0 {
		t.Errorf("apt has downloaded %q, and %q count as verified", downloaded, listed)
	}
}

func replaceInFile(t testing.TB, path, old, replacement string) {
	t.Helper()
	content := must.Get(os.ReadFile(path))(t)
	if !bytes.Contains(content, []byte(old)) {
		t.Fatalf("%s has no %q", path, old)
	}
	must.OK(t, os.WriteFile(path, bytes.Replace(content, []byte(old), []byte(replacement), 1), 0o644))
}

func TestFileThatDiffersFromTheIndexIsNotRead(t *testing.T) {
	f := newFixture(t)
	tool := f.publish("tool")
	replaceInFile(t, f.repo.Dir+"/tool_all_1.deb", "100644", "100600") // the package stays readable
	f.expectError("pending", "SHA-256 differs")(f.resolve("web", tool))
}

func TestDownloadStopsAtTheSignedSize(t *testing.T) {
	f := newFixture(t)
	tool := f.publish("tool")
	var isComplete atomic.Bool
	f.repo.Intercept(func(w http.ResponseWriter, r *http.Request) bool {
		if !strings.HasSuffix(r.URL.Path, ".deb") {
			return false
		}
		for range 256 {
			if _, err := w.Write(make([]byte, 1<<20)); err != nil {
				return true
			}
		}
		isComplete.Store(true)
		return true
	})
	f.expectError("pending", "unexpected size")(f.resolve("web", tool))
	if isComplete.Load() {
		t.Error("apt has downloaded 256 MiB")
	}
}

func TestSignedFileThatIsNoPackageIsRefused(t *testing.T) {
	f := newFixture(t)
	must.OK(t, os.WriteFile(f.repo.Dir+"/text.deb", []byte("text"), 0o644))
	f.repo.AddFile(t, named("text").Package, "text.deb")
	f.expect("unreadable resolved")(f.resolve("web", named("text"), f.publish("tool")))
}

func TestLocalIndexCannotChangeAfterItsVerification(t *testing.T) {
	f := newFixture(t)
	f.fetcher.UpdateInterval = time.Hour
	f.write(sourcesFile, strings.Replace(f.repo.Source(), f.repo.URL, "file:"+f.repo.Dir, 1))
	first, second := f.publish("first"), publishIn(t, f.repo, "second", "signed")
	f.expect("resolved")(f.resolve("web", first))

	signed := must.Get(os.ReadFile(f.repo.Dir + "/InRelease"))(t)
	publishIn(t, f.repo, "second", "not signed")
	must.OK(t, os.WriteFile(f.repo.Dir+"/InRelease", signed, 0o644))
	f.expectError("pending", "download second")(f.resolve("web", second.installed()))
}

func TestHostsOwnAptSetupIsUsed(t *testing.T) {
	requirePassword := func(f *fixture) {
		f.repo.Intercept(func(w http.ResponseWriter, r *http.Request) bool {
			user, password, _ := r.BasicAuth()
			return user+":"+password != "omen:s@cret" && failWith(http.StatusUnauthorized, "")(w, r)
		})
	}
	useURL := func(f *fixture, url string) {
		f.write(sourcesFile, strings.Replace(f.repo.Source(), f.repo.URL, url, 1))
	}
	for name, setUp := range map[string]func(*fixture){
		"file": func(f *fixture) { useURL(f, "file://"+f.repo.Dir) },
		"list of mirrors": func(f *fixture) {
			f.write("/mirrors", f.repo.URL+"\n")
			useURL(f, "mirror+file:"+f.root+"/mirrors")
		},
		"proxy": func(f *fixture) {
			f.write("/etc/apt/apt.conf.d/01proxy", `Acquire::http { Proxy "`+f.repo.URL+`"; };`)
			f.write("/etc/apt/apt.conf.d/02proxy.disabled", `Acquire::http::Proxy "DIRECT";`)
			useURL(f, aptrepo.New(f.t).URL)
		},
		"auth.conf": func(f *fixture) {
			requirePassword(f)
			f.write("/etc/apt/auth.conf.d/test.conf", "machine "+f.repo.URL+" login omen password s@cret")
		},
		"password of Ubuntu Pro": func(f *fixture) {
			requirePassword(f)
			f.write("/etc/apt/auth.conf.d/90ubuntu-advantage", "machine "+f.repo.URL+"/ login omen password s@cret  # ubuntu-pro-client\n")
		},
		"password in URL": func(f *fixture) {
			requirePassword(f)
			useURL(f, strings.Replace(f.repo.URL, "://", "://omen:s%40cret@", 1))
		},
		"sources.list and trusted.gpg.d": func(f *fixture) {
			must.OK(f.t, os.Remove(f.root+sourcesFile), os.Symlink(os.DevNull, f.root+sourcesFile))
			f.write("/etc/apt/trusted.gpg.d/test.asc", string(must.Get(os.ReadFile(f.repo.Key))(f.t)))
			f.write("/etc/apt/sources.list", "deb cdrom:[Debian]/ stable main\ndeb [allow-weak=no] "+f.repo.URL+" ./ # not trusted=yes\n")
		},
	} {
		t.Run(name, func(t *testing.T) {
			f := newFixture(t)
			setUp(f)
			f.expect("resolved unknown")(f.resolve("web", f.publish("tool"), named("other")))
		})
	}
}

func TestHostsAptHooksDoNotRun(t *testing.T) {
	f := newFixture(t)
	hook := `{ "touch ` + f.root + `/ran"; };`
	f.write("/etc/apt/apt.conf", "APT::Update::Pre-Invoke "+hook)
	f.write("/etc/apt/apt.conf.d/20hook", "APT::Update::Post-Invoke "+hook)
	f.expect("resolved")(f.resolve("web", f.publish("tool")))
	if _, err := os.Stat(f.root + "/ran"); err == nil {
		t.Error("a hook has run")
	}
}

func TestErrorHasNoSecretFromURL(t *testing.T) {
	f := newFixture(t)
	url := strings.Replace(f.repo.URL, "://", "://omen:secret@", 1) + "/secret"
	f.write(sourcesFile, strings.Replace(f.repo.Source(), f.repo.URL, url, 1))
	results, err := f.resolve("web", named("tool"))
	f.expectError("pending", f.repo.URL)(results, err)
	if strings.Contains(err.Error(), "secret") {
		t.Error(err)
	}
}

// Some private repositories have their token in the URL's path, and every user can read a command line.
func TestCommandLinesHaveNoTokenFromURL(t *testing.T) {
	f := newFixture(t)
	token := rand.Text()
	must.OK(t, os.Symlink(".", f.repo.Dir+"/"+token))
	f.write(sourcesFile, strings.Replace(f.repo.Source(), f.repo.URL, f.repo.URL+"/"+token, 1))
	f.repo.Intercept(func(http.ResponseWriter, *http.Request) bool {
		files, _ := filepath.Glob("/proc/[0-9]*/cmdline") // the pattern is valid
		for _, file := range files {
			if line, _ := os.ReadFile(file); strings.Contains(string(line), token) {
				t.Errorf("a process has the command line %q", line)
			}
		}
		return false
	})
	f.expect("resolved")(f.resolve("web", f.publish("tool")))
	f.expectDownloads(1)
}

func TestTenantWithoutSourcesIsAnError(t *testing.T) {
	f := newFixture(t)
	must.OK(t, os.Remove(f.root+sourcesFile))
	f.expectError("pending", "no signed apt source")(f.resolve("web", named("tool")))
}

func TestStalledSourceDelaysNoIncomingFile(t *testing.T) {
	f := newFixture(t)
	stalled := aptrepo.New(t)
	publishIn(t, stalled, "elsewhere", "elsewhere")
	f.write(SourcesDir+"/stalled.sources", stalled.Source())
	listed := f.publish("listed")
	f.expect("resolved")(f.resolve("web", f.publish("base")))
	stalled.Intercept(func(_ http.ResponseWriter, r *http.Request) bool {
		<-r.Context().Done()
		return true
	})
	f.runInBackground()
	must.Get(f.ask("web", named("unknown")))(t) // its job waits for the stalled source, until the next list replaces it
	f.waitUntilResolved("web", publishIn(t, f.repo, "uploaded", "uploaded").incoming())
	listed.SHA256 = publishIn(t, f.repo, "listed", "listed").SHA256
	f.waitUntilResolved("web", listed)
}

func TestSlowListDelaysNoOtherHost(t *testing.T) {
	f := newFixture(t)
	var slow []Want
	for i := range maxDownloads + 1 {
		slow = append(slow, f.publish(fmt.Sprint("slow", i)))
	}
	tool := f.publish("tool")
	f.repo.Intercept(func(_ http.ResponseWriter, r *http.Request) bool {
		if strings.Contains(r.URL.Path, "slow") {
			<-t.Context().Done()
		}
		return false
	})
	must.Get(f.ask("hostile", slow...))(t)
	f.runInBackground()
	wait.For(t, 2*time.Minute, "a download has started", func() bool { return f.repo.Downloads() > 0 })
	for i := range slow { // nor does a host get more downloads by sending more lists
		must.Get(f.ask("hostile", slow[i:]...))(t)
		f.waitUntilResolved(fmt.Sprint("web", i), tool)
	}
	f.expectDownloads(2)
}

func TestDownloadsAreLimitedForEachHostAndDay(t *testing.T) {
	f := newFixture(t)
	first, second, third := f.publish("first"), f.publish("second"), f.publish("third")
	f.expect("resolved")(f.resolve("web", first))
	f.editAnswer("web", func(a *answer) { a.Downloaded = maxDailyDownload - 100 })
	f.expect("resolved limit limit")(f.resolve("web", first, second, third))
	f.expectDownloads(1)

	f.expect("resolved")(f.resolve("db", second))
	f.editAnswer("web", func(a *answer) { a.DownloadedSince = a.DownloadedSince.Add(-24 * time.Hour) })
	f.expect("resolved")(f.resolve("web", third))
	f.editAnswer("web", func(a *answer) {
		if want := must.Get(os.Stat(f.repo.Dir + "/third_all_1.deb"))(t).Size(); a.Downloaded != want {
			t.Errorf("the host has downloaded %d bytes, want %d", a.Downloaded, want)
		}
	})
}

func TestBrokenDownloadsCountAndAreRepeatedLessOften(t *testing.T) {
	for name, damage := range map[string]func([]byte) []byte{
		"changed": func(content []byte) []byte { return make([]byte, len(content)) },
		"cut off": func(content []byte) []byte { return content[:len(content)-1] },
	} {
		t.Run(name, func(t *testing.T) {
			f := newFixture(t)
			tool := f.publish("tool")
			path := f.repo.Dir + "/tool_all_1.deb"
			content := must.Get(os.ReadFile(path))(t)
			f.repo.Intercept(func(w http.ResponseWriter, r *http.Request) bool {
				if !strings.HasSuffix(r.URL.Path, ".deb") {
					return false
				}
				w.Header().Set("Content-Length", fmt.Sprint(len(content)))
				w.Write(damage(content))
				return true
			})
			f.expectError("pending", "download tool")(f.resolve("web", tool))
			f.editAnswer("web", func(a *answer) {
				if want := int64(len(damage(content))); a.Downloaded != want || a.Wasted != want {
					t.Errorf("%d bytes are downloaded and %d wasted, want %d", a.Downloaded, a.Wasted, want)
				}
				a.Wasted = maxDailyWaste
			})
			f.ageAnswer("web", errorRetryDelay)
			f.expectError("pending", "download tool")(f.resolve("web", tool)) // exceeds maxDailyWaste

			f.repo.Intercept(nil)
			f.ageAnswer("web", errorRetryDelay)
			f.expectError("pending", "download tool")(f.resolve("web", tool))
			f.ageAnswer("web", wasteRetryDelay)
			f.expect("resolved")(f.resolve("web", tool))
		})
	}
}

func TestHostCannotKeepAllArchitecturesInMemory(t *testing.T) {
	f := newFixture(t)
	r := f.fetcher.newRun()
	for architecture := range strings.FieldsSeq("amd64 arm64 i386 s390x") {
		want := named("tool")
		want.Architecture = architecture
		must.Get(f.ask("web", want))(t)
		must.OK(t, r.work(t.Context()))
		f.expect("unknown")(f.ask("web", want))
	}
	if len(r.indexes) != 1 {
		t.Errorf("the unit holds %d indexes", len(r.indexes))
	}
}

func TestArchitecturesAreLimited(t *testing.T) {
	f := newFixture(t)
	var wants []Want
	for architecture := range strings.FieldsSeq("vax pdp11 " + architectures) {
		want := named("tool")
		want.Architecture = architecture
		wants = append(wants, want)
	}
	must.Get(f.resolve("web", wants...))(t)
	if updates := f.repo.Updates(); updates != maxArchitectures {
		t.Errorf("%d updates, want %d", updates, maxArchitectures)
	}
}

func TestPackageExpires90DaysAfterItsLastUse(t *testing.T) {
	f := newFixture(t)
	used, recent, unused := f.publish("used"), f.publish("recent"), f.publish("unused")
	f.expect("resolved resolved resolved")(f.resolve("web", used, recent, unused))
	for want, days := range map[Want]int{used: 91, recent: 89, unused: 91} {
		must.OK(t, os.Chtimes(f.recordPath(want), time.Time{}, time.Now().AddDate(0, 0, -days)))
	}
	f.expect("resolved")(f.resolve("web", used))
	f.expect("resolved resolved pending")(f.ask("web", used, recent, unused))
}

// A restored backup has only the packages' files, which may be old.
func TestRestoredPackageResolvesWithoutItsSource(t *testing.T) {
	f := newFixture(t)
	tool := named("tool")
	restored := record{builds: []string{"0"}, programs: allowlist.List{entry("/usr/bin/tool", ""): true}}
	f.write(strings.TrimPrefix(f.recordPath(tool), f.root), string(restored.encode()))
	must.OK(t, os.Chtimes(f.recordPath(tool), time.Time{}, time.Now().AddDate(-1, 0, 0)))
	f.expect("resolved")(f.resolve("web", tool))
}

func TestDownloadLeavesHalfOfTheFreeSpace(t *testing.T) {
	f := newFixture(t)
	testenv.Require(t, testenv.Root())
	must.OK(t, os.MkdirAll(f.root+stateDir, 0o700))
	must.OK(t, syscall.Mount("tmpfs", f.root+stateDir, "tmpfs", 0, "size=4m"))
	defer func() { must.OK(t, syscall.Unmount(f.root+stateDir, syscall.MNT_DETACH)) }()
	must.OK(t, os.WriteFile(f.repo.Dir+"/large.deb", make([]byte, 3<<20), 0o644))
	f.repo.AddFile(t, named("large").Package, "large.deb")
	f.expectError("pending resolved", "free space")(f.resolve("web", named("large"), f.publish("tool")))
	f.expectDownloads(1)
}
