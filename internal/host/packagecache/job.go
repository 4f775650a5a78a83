// SPDX-License-Identifier: Apache-2.0

package packagecache

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"funlab.casa/omen/internal/shared/keylimestate"
	"funlab.casa/omen/internal/util/safefs"
	"funlab.casa/omen/internal/util/sleep"
)

const (
	// A host can make the unit download indexes only for the architectures of Debian and Ubuntu, and only for a few at a time.
	architectures    = "amd64 amd64v3 arm64 armel armhf i386 loong64 mips64el mipsel ppc64el riscv64 s390x"
	maxArchitectures = 3

	maxDailyDownload = 4 << 30 // bytes for each host
	// maxFailedDownloads ends a job early, because each attempt may take a minute while a mirror is down.
	maxFailedDownloads = 3
)

// A job works on one host's request.
type job struct {
	*run
	file    string
	request storedRequest
	config  aptConfig
	result  answer
}

// answer stores the programs of the request's packages, and returns the host's new answer.
func (j *job) answer(ctx context.Context, previous answer) answer {
	j.result = answer{
		File: j.file, ID: j.request.ID, Sources: j.request.Sources, DownloadedSince: time.Now(),
		Refused: map[int]keylimestate.RefusalReason{}, Failed: map[int]bool{},
	}
	if isRecent(previous.DownloadedSince, 24*time.Hour) {
		j.result.copyUsage(previous)
	}
	j.resolve(ctx, previous.hasAllBuilds(j.request.Sources))
	if j.isAbandoned(ctx) {
		previous.copyUsage(j.result)
		return previous
	}
	if j.result.Error != "" {
		j.Log.Warn("cannot look up all packages", "host", j.request.Host, "error", j.result.Error)
	}
	j.result.Time = time.Now()
	return j.result
}

// isAbandoned reports whether the unit is stopping, or the daemon has withdrawn the request.
func (j *job) isAbandoned(ctx context.Context) bool {
	info, err := j.requests.Stat(j.file)
	isWithdrawn := err == nil && info.Kind == safefs.Absent
	return isWithdrawn || ctx.Err() != nil
}

// whileWanted returns a context that ends once the job is abandoned. The host's next request waits for this job.
func (j *job) whileWanted(ctx context.Context) (context.Context, context.CancelFunc) {
	ctx, cancel := context.WithCancel(ctx)
	ended := make(chan struct{})
	go func() {
		defer close(ended)
		defer cancel()
		for !j.isAbandoned(ctx) {
			sleep.For(ctx, scanInterval)
		}
	}()
	return ctx, func() {
		cancel()
		<-ended
	}
}

// resolve asks every source, unless the cache has all builds of the host's earlier packages and the new files turn up.
func (j *job) resolve(ctx context.Context, hasAllBuilds bool) {
	indexes := j.acquireIndexes()
	defer j.releaseIndexes(indexes)
	j.forgetIdleIndexes()
	if len(indexes) == 0 {
		j.result.Error = `the tenant's host has no signed apt source. See "Add package sources" in the manual (keylime.md)`
		return
	}
	// Only the waits for indexes end with the request. Another host may need a download that has begun.
	wanted, stop := j.whileWanted(ctx)
	defer stop()
	if hasAllBuilds && j.fetchIncoming(ctx, wanted, indexes) {
		return
	}
	snapshots := j.recentSnapshots(wanted, indexes)
	wants := maps.Collect(slices.All(j.request.Packages))
	missing := j.fetchAll(ctx, snapshots, wants)
	if len(missing) > 0 {
		j.refreshSnapshots(wanted, indexes, snapshots)
		missing = j.fetchAll(ctx, snapshots, missing)
	}
	for _, s := range snapshots {
		if s.Error != "" { // that source may have the missing packages
			j.result.Error = cmp.Or(j.result.Error, "update the package indexes of "+s.Error)
			return
		}
	}
	for i, want := range missing {
		j.result.Refused[i] = j.reasonForMissing(want)
	}
}

func (j *job) recentSnapshots(ctx context.Context, indexes []*index) []snapshot {
	snapshots := make([]snapshot, len(indexes))
	forEach(indexes, func(i int, x *index) { snapshots[i] = j.recentSnapshot(ctx, x) })
	return snapshots
}

// recentSnapshot accepts an update from shortly before the request, which is enough to allow a package.
func (j *job) recentSnapshot(ctx context.Context, x *index) snapshot {
	return x.get(ctx, j.config, func(u update) bool { return j.request.Time.Sub(u.Ended) < j.UpdateInterval })
}

func (j *job) refreshSnapshots(ctx context.Context, indexes []*index, snapshots []snapshot) {
	forEach(indexes, func(i int, x *index) { snapshots[i] = j.refresh(ctx, x, snapshots[i]) })
}

// refresh replaces a snapshot from before the request, because a refusal needs a later one. It waits for the rate limit.
func (j *job) refresh(ctx context.Context, x *index, last snapshot) snapshot {
	isAfterRequest := func(u update) bool { return u.Began.After(j.request.Time) }
	if isAfterRequest(last.update) {
		return last
	}
	sleep.For(ctx, time.Until(last.Ended.Add(j.UpdateInterval)))
	return x.get(ctx, j.config, isAfterRequest)
}

// forEach calls fn for all indexes concurrently.
func forEach(indexes []*index, fn func(int, *index)) {
	var group sync.WaitGroup
	for i, x := range indexes {
		group.Go(func() { fn(i, x) })
	}
	group.Wait()
}

// acquireIndexes returns an index for each file of sources and each of the host's architectures.
func (j *job) acquireIndexes() (indexes []*index) {
	var selected []string
	for _, want := range j.request.Packages {
		isNew := !slices.Contains(selected, want.Architecture)
		isKnown := slices.Contains(strings.Fields(architectures), want.Architecture)
		if isNew && isKnown && len(selected) < maxArchitectures {
			selected = append(selected, want.Architecture)
		}
	}
	if len(selected) == 0 {
		selected = []string{"amd64"} // any architecture's index has the packages for "all"
	}
	for _, path := range slices.Sorted(maps.Keys(j.config.Sources)) {
		source := parseSourceFile(path, j.config.Sources[path])
		if source.ignored > 0 {
			j.Log.Warn("ignoring apt sources that need no signature, or are on a CD", "file", path, "count", source.ignored)
		}
		if source.text == "" {
			continue
		}
		for _, architecture := range selected {
			indexes = append(indexes, j.acquireIndex(source, architecture))
		}
	}
	return indexes
}

// fetchAll stores all builds of the packages, which are keyed by their position in the request. It returns
// the packages that neither the cache nor an index has.
func (j *job) fetchAll(ctx context.Context, snapshots []snapshot, wants map[int]Want) map[int]Want {
	missing := map[int]Want{}
	for _, i := range slices.Sorted(maps.Keys(wants)) {
		if j.isAbandoned(ctx) {
			return nil
		}
		want := wants[i]
		cached, err := j.fetch(ctx, want, findBuilds(snapshots, want))
		refused, isRefused := errors.AsType[refusal](err)
		switch {
		case isRefused:
			j.result.Refused[i] = keylimestate.RefusalReason(refused)
		case err != nil:
			j.result.Failed[i] = true
			j.result.Error = cmp.Or(j.result.Error, "download "+want.String()+": "+err.Error())
		case !cached.covers(want):
			missing[i] = want
		}
	}
	return missing
}

func findBuilds(snapshots []snapshot, want Want) (builds []build) {
	for _, s := range snapshots {
		builds = append(builds, s.builds[want.Package]...)
	}
	return builds
}

// reasonForMissing returns why a package is refused, once all builds of its version are in the cache.
func (j *job) reasonForMissing(want Want) keylimestate.RefusalReason {
	cached, _ := readRecord(j.packages, want) // either reason refuses the package
	if len(cached.builds) > 0 {
		return keylimestate.RefusedRebuilt
	}
	return keylimestate.RefusedUnknown
}
