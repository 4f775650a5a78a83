// SPDX-License-Identifier: Apache-2.0

package packagecache

import (
	"context"
	"maps"
	"slices"
	"time"

	"funlab.casa/omen/internal/util/lists"
)

// storedIndexWait is how long the search waits for all stored indexes, before it updates any.
const storedIndexWait = 3 * time.Second

// fetchIncoming downloads the files that the host is about to install, from the first verified index that lists
// their hashes. So no other source can delay them. It reports whether the cache now has every package of the request.
func (j *job) fetchIncoming(ctx, wanted context.Context, indexes []*index) (isComplete bool) {
	lacking := lists.Filter(j.request.Packages, func(want Want) bool {
		markUsed(j.packages, digest(want.Package))
		cached, err := readRecord(j.packages, want)
		return err != nil || !cached.covers(want)
	})
	files := lists.Filter(lacking, func(want Want) bool { return want.SHA256 != "" })
	if len(files) == 0 {
		return false
	}
	snapshots, isFound := j.findFiles(wanted, indexes, files)
	if !isFound {
		return false
	}
	for _, want := range files {
		cached, err := j.fetch(ctx, want, findBuilds(snapshots, want))
		if err != nil || !cached.covers(want) || j.isAbandoned(ctx) { // fetchAll records the error, and repeats no download
			return false
		}
	}
	return len(files) == len(lacking)
}

// findFiles returns as soon as the newest snapshots of the indexes list all files.
func (j *job) findFiles(ctx context.Context, indexes []*index, files []Want) (snapshots []snapshot, isFound bool) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	storedWait, endStoredWait := context.WithTimeout(ctx, storedIndexWait)
	defer endStoredWait()
	type arrival struct {
		index int
		snapshot
	}
	arrivals := make(chan arrival)
	go func() {
		defer close(arrivals)
		forEach(indexes, func(i int, x *index) {
			arrivals <- arrival{i, x.stored(ctx, j.config)}
			<-storedWait.Done()
			recent := j.recentSnapshot(ctx, x)
			arrivals <- arrival{i, recent}
			arrivals <- arrival{i, j.refresh(ctx, x, recent)}
		})
	}()
	newest := map[int]snapshot{}
	for a := range arrivals {
		if isFound {
			continue
		}
		newest[a.index] = a.snapshot
		snapshots = slices.Collect(maps.Values(newest))
		if isFound = listsAll(snapshots, files); isFound {
			cancel()
		}
		if len(newest) == len(indexes) {
			endStoredWait()
		}
	}
	return snapshots, isFound
}

func listsAll(snapshots []snapshot, files []Want) bool {
	return !slices.ContainsFunc(files, func(want Want) bool {
		return !slices.ContainsFunc(findBuilds(snapshots, want), func(b build) bool { return b.sha256 == want.SHA256 })
	})
}
