// SPDX-License-Identifier: Apache-2.0

package packagecache

import (
	"bytes"
	"crypto/sha256"
	"encoding/json"
	"fmt"
	"os"
	"slices"
	"strings"
	"time"

	"funlab.casa/omen/internal/keylime/allowlist"
	"funlab.casa/omen/internal/shared/keylimestate"
	"funlab.casa/omen/internal/shared/savedpaths"
	"funlab.casa/omen/internal/util/safefs"
)

const (
	// requestsDir has the daemon's files. Its parent is closed to other users, and systemd mounts the
	// directory itself into the unit.
	requestsDir = "/run/omen-agent-packages/requests"
	// configFile in requestsDir holds an [aptConfig]. Each other file holds a [storedRequest].
	configFile = "apt.json"

	// stateDir has the unit's files, in the following subdirectories.
	stateDir    = savedpaths.PackageCache
	answersDir  = "answers"                 // an [answer] for each host
	packagesDir = savedpaths.PackageRecords // a [record] for each version of a package
	indexesDir  = "indexes"                 // apt's lists for each file of sources and each architecture
	tempDir     = "tmp"

	maxFileSize = 16 << 20
)

// A storedRequest is a [Request] in requestsDir. Its file is named HOST.NONCE, where HOST is the name of
// the host's answer.
type storedRequest struct {
	Request
	ID      string // digest of the Request
	Sources string // digest of the apt sources
	Time    time.Time
}

// An answer is the outcome of a host's last request. It names packages by their position in that request.
type answer struct {
	File    string    `json:"file"`    // name of the request's file
	ID      string    `json:"id"`      // from the request
	Sources string    `json:"sources"` // from the request
	Time    time.Time `json:"time"`

	Refused map[int]keylimestate.RefusalReason `json:"refused,omitempty"`
	Failed  map[int]bool                       `json:"failed,omitempty"` // a build could not be downloaded
	Error   string                             `json:"error,omitempty"`

	Downloaded      int64     `json:"downloaded"`       // bytes
	Wasted          int64     `json:"wasted,omitempty"` // the part of Downloaded whose download or verification has failed
	DownloadedSince time.Time `json:"downloaded_since"`
}

// copyUsage carries the count of a host's downloads over from another answer.
func (a *answer) copyUsage(from answer) {
	a.Downloaded = from.Downloaded
	a.Wasted = from.Wasted
	a.DownloadedSince = from.DownloadedSince
}

// A record holds the programs of all known builds of one version of a package.
type record struct {
	builds   []string // SHA-256 of each .deb file
	programs allowlist.List
}

// covers reports whether the record has the build that a host wants.
func (r record) covers(want Want) bool {
	if want.SHA256 == "" {
		return len(r.builds) > 0
	}
	return slices.Contains(r.builds, want.SHA256)
}

func (r record) encode() []byte {
	return append([]byte(strings.Join(r.builds, " ")+"\n"), r.programs.Encode()...)
}

// digest returns the hex SHA-256 of a value's JSON encoding. It turns the names from hosts into file names.
func digest(value any) string {
	text, _ := json.Marshal(value) // the callers' strings and numbers can be encoded
	return fmt.Sprintf("%x", sha256.Sum256(text))
}

// readFile returns no data if the file is missing. dir is nil if the directory is missing.
func readFile(dir *safefs.Dir, name string) ([]byte, error) {
	if dir == nil {
		return nil, nil
	}
	file, err := dir.Read(name, maxFileSize)
	return file.Content, safefs.IgnoreNotExist(err)
}

// readRecord returns an empty record if the file is missing or corrupt, so that the unit writes it again.
func readRecord(packages *safefs.Dir, want Want) (record, error) {
	content, err := readFile(packages, digest(want.Package))
	builds, list, _ := bytes.Cut(content, []byte("\n"))
	return decodeRecord(builds, list), err
}

// An excerpt is the part of a record that a host can run.
type excerpt struct {
	record
	skipped int      // number of the other programs
	kernels []string // see [Result.Kernels]
}

// readWanted is like [readRecord], but skips the programs that the host has removed, and the modules of other
// kernels than those of [Request.Kernels].
func readWanted(packages *safefs.Dir, want Want, kernels []string) (wanted excerpt, err error) {
	content, err := readFile(packages, digest(want.Package))
	builds, list, _ := bytes.Cut(content, []byte("\n"))
	switch {
	case want.ConfigFiles:
		list, wanted.skipped = allowlist.SurvivingLines(list)
	case len(kernels) > 0:
		list, wanted.skipped, wanted.kernels = allowlist.LinesForKernels(list, kernels)
	}
	wanted.record = decodeRecord(builds, list)
	return wanted, err
}

func decodeRecord(builds, list []byte) record {
	programs, err := allowlist.DecodeList(list)
	if err != nil {
		return record{}
	}
	return record{builds: strings.Fields(string(builds)), programs: programs}
}

// readAnswer returns an empty answer if the file is missing or corrupt.
func readAnswer(answers *safefs.Dir, name string) (answer, error) {
	content, err := readFile(answers, name)
	var decoded answer
	if json.Unmarshal(content, &decoded) != nil {
		decoded = answer{}
	}
	return decoded, err
}

// writeFile replaces a file atomically. The file is readable by the other side, and the directories above it
// keep out all other users.
func writeFile(dir *safefs.Dir, name string, content []byte) error {
	return dir.Replace(safefs.File{Name: name, Mode: 0o644, UID: os.Geteuid(), GID: os.Getegid(), Content: content})
}

func writeJSON(dir *safefs.Dir, name string, value any) error {
	content, err := json.Marshal(value)
	if err != nil {
		return err
	}
	return writeFile(dir, name, content)
}

func readJSON(dir *safefs.Dir, name string, value any) error {
	file, err := dir.Read(name, maxFileSize)
	if err != nil {
		return err
	}
	return json.Unmarshal(file.Content, value)
}

// isRecent reports whether t is in the last period. A time in the future is not, because the clock has
// been set back.
func isRecent(t time.Time, period time.Duration) bool {
	age := time.Since(t)
	return age >= 0 && age < period
}
