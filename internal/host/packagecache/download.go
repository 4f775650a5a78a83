// SPDX-License-Identifier: Apache-2.0

package packagecache

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"maps"
	"os"
	"slices"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"funlab.casa/omen/internal/keylime/allowlist"
	"funlab.casa/omen/internal/shared/keylimestate"
	"funlab.casa/omen/internal/shared/packagelist"
)

// A refusal is an error that another attempt would only repeat.
type refusal keylimestate.RefusalReason

// Error returns the reason's name.
func (r refusal) Error() string { return string(r) }

// A download serializes the jobs that want one package, so that only the first downloads it.
type download struct {
	sync.Mutex
	err    error // of the last attempt, which the waiting jobs do not repeat
	failed time.Time
}

func (r *run) download(p packagelist.Package) *download {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.downloads[p] == nil {
		r.downloads[p] = &download{}
	}
	return r.downloads[p]
}

// fetch adds the builds to a package's record, and returns the record.
func (j *job) fetch(ctx context.Context, want Want, builds []build) (record, error) {
	markUsed(j.packages, digest(want.Package)) // or it could expire before the daemon reads the answer
	if len(builds) == 0 {
		return readRecord(j.packages, want)
	}
	d := j.download(want.Package)
	d.Lock()
	defer d.Unlock()
	cached, err := readRecord(j.packages, want)
	isCached := func(b build) bool { return slices.Contains(cached.builds, b.sha256) }
	builds = slices.DeleteFunc(builds, isCached)
	switch {
	case err != nil, len(builds) == 0:
		return cached, err
	case d.failed.After(j.request.Time):
		return cached, d.err
	case len(j.result.Failed) >= maxFailedDownloads:
		return cached, errors.New("too many failed downloads")
	}
	failures := map[string]error{} // by build, because a second source may have the same file
	known := len(cached.builds)
	for _, b := range builds {
		if !isCached(b) {
			failures[b.sha256] = j.addBuild(ctx, &cached, want.Package, b)
		}
	}
	if len(cached.builds) > known {
		if err := writeFile(j.packages, digest(want.Package), cached.encode()); err != nil {
			return cached, err
		}
	}
	errs := slices.Collect(maps.Values(failures))
	err = cmp.Or(errs...)                                                  // any one of them
	if err != nil && !errors.Is(err, refusal(keylimestate.RefusedLimit)) { // the limit is this host's own
		d.err = err
		d.failed = time.Now()
	}
	return cached, err
}

// addBuild downloads a build, and adds its programs to a record.
func (j *job) addBuild(ctx context.Context, to *record, p packagelist.Package, b build) error {
	if b.size > maxDailyDownload-j.result.Downloaded {
		return refusal(keylimestate.RefusedLimit)
	}
	j.downloadSlots <- struct{}{}
	defer func() { <-j.downloadSlots }()
	if err := checkFreeSpace(j.statePath(tempDir), b.size); err != nil {
		return err
	}
	file := j.statePath(tempDir, rand.Text()+".deb")
	if err := b.downloadVerified(ctx, file); err != nil {
		wasted := discard(file) + discard(file+".FAILED") // apt's name for a file of the wrong size
		j.result.Downloaded += wasted
		j.result.Wasted += wasted
		return err
	}
	defer discard(file)
	j.result.Downloaded += b.size
	deb, err := allowlist.ReadDeb(ctx, file, allowlist.MergedUsr)
	if err != nil {
		j.Log.Warn("cannot unpack a package", "package", p.String(), "error", err)
		return refusal(keylimestate.RefusedUnreadable)
	}
	maps.Copy(deb.Programs, to.programs)
	merged := record{builds: append(to.builds, b.sha256), programs: deb.Programs}
	if len(merged.encode()) > maxFileSize {
		return refusal(keylimestate.RefusedLimit)
	}
	*to = merged
	j.Log.Info("downloaded a package", "package", p.String(), "sha256", b.sha256, "source", b.apt.source.path, "host", j.request.Host)
	return nil
}

// checkFreeSpace keeps a host from filling a disk, which may also be OpenBao's, by naming a large package.
func checkFreeSpace(dir string, size int64) error {
	var stat unix.Statfs_t
	if err := unix.Statfs(dir, &stat); err != nil {
		return err
	}
	if uint64(size) > stat.Bavail*uint64(stat.Bsize)/2 {
		return fmt.Errorf("its %d bytes would take more than half of the free space in %s", size, stateDir)
	}
	return nil
}

// downloadVerified fetches the build to the new file target, and checks it against the signed index.
func (b build) downloadVerified(ctx context.Context, target string) error {
	if err := b.apt.download(ctx, b, target); err != nil {
		return err
	}
	if err := verify(target, b.sha256); err != nil {
		return fmt.Errorf("%s: %w", b.apt.source.path, err)
	}
	return nil
}

// verify checks a file against the SHA-256 from the signed index.
func verify(path, want string) error {
	got, err := allowlist.HashFile(path)
	if err != nil {
		return err
	}
	if got != want {
		return errors.New("the file's SHA-256 differs from the signed index")
	}
	return nil
}

// discard removes a temporary file if it exists, and returns its size.
func discard(path string) int64 {
	info, err := os.Stat(path)
	if err != nil {
		return 0
	}
	_ = os.Remove(path) // the end of the run removes the whole directory
	return info.Size()
}
