// SPDX-License-Identifier: Apache-2.0

package backup

import (
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"time"
)

const (
	timeLayout    = "20060102T150405Z"
	archiveSuffix = ".zip"
	retention     = 14 * 24 * time.Hour
)

func snapshotName(t time.Time) string { return "openbao-" + t.UTC().Format(timeLayout) + ".snap" }

// archiveName includes the machine, so that several machines can copy their backups to one directory.
func archiveName(machine string, t time.Time) string {
	return "omen-" + machine + "-" + t.UTC().Format(timeLayout) + archiveSuffix
}

var savedFilePattern = regexp.MustCompile(`^(?:openbao-(\d{8}T\d{6}Z)\.snap|omen-(.+)-(\d{8}T\d{6}Z)\.zip)$`)

// A savedFile is a file with a name that the job gives.
type savedFile struct {
	path    string
	machine string // empty for a snapshot
	time    time.Time
}

func (f savedFile) isSnapshot() bool { return f.machine == "" }

// list returns the job's files in a directory, newest first.
func list(dir string) (files []savedFile, err error) {
	entries, err := os.ReadDir(dir)
	for _, entry := range entries {
		match := savedFilePattern.FindStringSubmatch(entry.Name())
		if match == nil {
			continue
		}
		if saved, err := time.Parse(timeLayout, match[1]+match[3]); err == nil {
			files = append(files, savedFile{path: filepath.Join(dir, entry.Name()), machine: match[2], time: saved})
		}
	}
	slices.SortStableFunc(files, func(a, b savedFile) int { return b.time.Compare(a.time) })
	return files, err
}

// prune deletes the machine's files that are older than the retention. It keeps the newest complete backup, and
// the newest snapshot, which is all that a machine without keys has.
func prune(dir, machine string, now time.Time) (deleted int, err error) {
	files, err := list(dir)
	if err != nil {
		return 0, err
	}
	files = slices.DeleteFunc(files, func(f savedFile) bool { return !f.isSnapshot() && f.machine != machine })
	complete := slices.IndexFunc(files, isCompleteArchive)
	newestSnapshot := slices.IndexFunc(files, savedFile.isSnapshot)
	for i, file := range files {
		isNewestComplete := complete >= 0 && file.time.Equal(files[complete].time)
		if isNewestComplete || i == newestSnapshot {
			continue
		}
		info, err := os.Lstat(file.path)
		if err != nil {
			return deleted, err
		}
		if now.Sub(info.ModTime()) <= retention {
			continue
		}
		if err := os.Remove(file.path); err != nil {
			return deleted, err
		}
		deleted++
	}
	return deleted, nil
}

// isCompleteArchive reports whether a file is an archive that lacks no part, and whose snapshot exists.
func isCompleteArchive(file savedFile) bool {
	if file.isSnapshot() {
		return false
	}
	b, err := openArchive(file.path)
	if err != nil || len(b.Manifest.Failed) > 0 {
		return false
	}
	return b.SnapshotPath == "" || exists(b.SnapshotPath)
}
