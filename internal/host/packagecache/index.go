// SPDX-License-Identifier: Apache-2.0

package packagecache

import (
	"bufio"
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"sync/atomic"
	"time"

	"funlab.casa/omen/internal/keylime/allowlist"
	"funlab.casa/omen/internal/shared/packagelist"
	"funlab.casa/omen/internal/util/safefs"
)

// A build is a .deb file that a signed index lists.
type build struct {
	apt        *apt
	repository string // URL
	filename   string // relative to repository
	sha256     string
	size       int64
}

// An update is the outcome of "apt-get update". It is stored, so that the rate limit spans the unit's runs.
type update struct {
	Began time.Time `json:"began"`
	Ended time.Time `json:"ended"`
	Error string    `json:"error,omitempty"`
}

// A snapshot is the content of an index after an update. It never changes.
type snapshot struct {
	update
	builds map[packagelist.Package][]build
}

// An index lists the packages that one file of sources has for one architecture.
type index struct {
	apt   apt
	users int // number of jobs; guarded by run.mu

	lock    chan struct{} // has an element while a job uses apt or current
	current snapshot
	loaded  atomic.Pointer[snapshot] // the last value of current with builds
}

// stored returns what apt has verified earlier, also during another job's update if that has loaded it.
func (x *index) stored(ctx context.Context, config aptConfig) snapshot {
	if loaded := x.loaded.Load(); loaded != nil {
		return *loaded
	}
	return x.get(ctx, config, func(update) bool { return true })
}

// get returns the index's content. It updates the index first, unless isFresh accepts the last update.
func (x *index) get(ctx context.Context, config aptConfig, isFresh func(update) bool) snapshot {
	if ctx.Err() != nil {
		return snapshot{Error: ctx.Err().Error()}
	}
	select {
	case x.lock <- struct{}{}:
		defer func() { <-x.lock }()
	case <-ctx.Done():
		return snapshot{Error: ctx.Err().Error()}
	}
	file := filepath.Join(filepath.Dir(x.apt.lists), "update.json")
	if x.current.Ended.IsZero() {
		content, _ := os.ReadFile(file) // without this file, the index is updated
		_ = json.Unmarshal(content, &x.current.update)
	}
	wasClockSetBack := x.current.Ended.After(time.Now())
	needsUpdate := wasClockSetBack || !isFresh(x.current.update)
	if !needsUpdate && x.current.builds != nil {
		return x.current
	}
	if err := x.apt.configure(ctx, config); err != nil {
		return snapshot{Error: err.Error()}
	}
	next := snapshot{update: x.current.update}
	if needsUpdate {
		next.update = x.update(ctx)
	}
	var err error
	next.builds, err = x.load(ctx)
	if ctx.Err() != nil { // the job no longer needs the index, which says nothing about the source
		return snapshot{Error: ctx.Err().Error()}
	}
	if needsUpdate {
		content, _ := json.Marshal(next.update)    // times and strings can be encoded
		_ = safefs.WriteFile(file, content, 0o600) // without this file, the next run updates the index again
	}
	if err != nil && next.Error == "" {
		next.Error = err.Error()
	}
	x.current = next
	x.loaded.Store(&next)
	return next
}

func (x *index) update(ctx context.Context) update {
	result := update{Began: time.Now().Round(0)}
	if err := x.apt.update(ctx); err != nil {
		result.Error = err.Error()
	}
	result.Ended = time.Now().Round(0)
	return result
}

// load reads the indexes that apt has verified. It returns a map even with an error.
func (x *index) load(ctx context.Context) (map[packagelist.Package][]build, error) {
	builds := map[packagelist.Package][]build{}
	files, err := x.apt.verifiedIndexes(ctx)
	if err != nil {
		return builds, err
	}
	for path, repository := range files {
		file, err := os.Open(path)
		if err != nil {
			return builds, err
		}
		err = parseIndex(file, func(p packagelist.Package, b build) {
			b.apt = &x.apt
			b.repository = repository
			builds[p] = append(builds[p], b)
		})
		file.Close()
		if err != nil {
			return builds, fmt.Errorf("%s: read an index: %w", x.apt.source.path, err)
		}
	}
	return builds, nil
}

// parseIndex calls found for each stanza of a Packages file that has a valid name, file, size and SHA-256.
func parseIndex(r io.Reader, found func(packagelist.Package, build)) error {
	var stanza indexStanza
	lines := bufio.NewScanner(r)
	lines.Buffer(nil, maxFileSize) // some packages provide thousands of names in one line
	for lines.Scan() {
		if len(lines.Bytes()) > 0 {
			stanza.addLine(lines.Text())
			continue
		}
		stanza.finish(found)
	}
	if err := lines.Err(); err != nil {
		return err
	}
	stanza.finish(found)
	return nil
}

type indexStanza struct {
	packagelist.File
	variant, filename, size string
}

// addLine ignores the further lines of a field, because they start with white space.
func (s *indexStanza) addLine(line string) {
	name, value, _ := strings.Cut(line, ":")
	value = strings.TrimSpace(value)
	switch strings.ToLower(name) {
	case "package":
		s.Name = value
	case "architecture":
		s.Architecture = value
	case "architecture-variant":
		s.variant = value
	case "version":
		s.Version = allowlist.InstalledVersion(value)
	case "sha256":
		s.SHA256 = strings.ToLower(value)
	case "filename":
		s.filename = value
	case "size":
		s.size = value
	}
}

func (s *indexStanza) finish(found func(packagelist.Package, build)) {
	s.Architecture = cmp.Or(s.variant, s.Architecture)
	size, err := strconv.ParseInt(s.size, 10, 64)
	if err == nil && size > 0 && s.filename != "" && s.IsValid() {
		found(s.Package, build{filename: s.filename, sha256: s.SHA256, size: size})
	}
	*s = indexStanza{}
}
