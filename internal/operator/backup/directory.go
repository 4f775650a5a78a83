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
	day           = 24 * time.Hour
	retention     = 14 * day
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

// listOwn leaves out the archives of other machines.
func listOwn(dir, machine string) ([]savedFile, error) {
	files, err := list(dir)
	return slices.DeleteFunc(files, func(f savedFile) bool { return !f.isSnapshot() && f.machine != machine }), err
}

// prune deletes the machine's files that are older than the retention. It keeps the newest complete backup, and
// the newest snapshot, which is all that a machine without keys has.
func prune(dir, machine string, now time.Time) (deleted int, err error) {
	files, err := listOwn(dir, machine)
	if err != nil {
		return 0, err
	}
	// A file from a run with a wrong clock must not count as the newest.
	files = slices.DeleteFunc(files, func(f savedFile) bool { return f.time.After(now) })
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

// thin deletes the backups that were saved during the runs, and are older than a day. Of each day in UTC, it keeps
// the newest complete one, or all if none is complete.
func thin(dir, machine string, runs []period, now time.Time) error {
	files, err := listOwn(dir, machine)
	if err != nil {
		return err
	}
	byDay := map[time.Time][]savedFile{}
	for _, file := range files {
		if slices.ContainsFunc(runs, func(run period) bool { return run.contains(file.time) }) {
			start := file.time.Truncate(day)
			byDay[start] = append(byDay[start], file)
		}
	}
	for _, files := range byDay {
		kept := newestComplete(files)
		for _, file := range files {
			if kept < 0 || file.time.Equal(files[kept].time) || now.Sub(file.time) <= day {
				continue
			}
			if err := os.Remove(file.path); err != nil {
				return err
			}
		}
	}
	return nil
}

// newestComplete returns an index, or -1. Without any archive, a snapshot is a complete backup.
func newestComplete(files []savedFile) int {
	if !slices.ContainsFunc(files, func(f savedFile) bool { return !f.isSnapshot() }) {
		return 0
	}
	return slices.IndexFunc(files, isCompleteArchive)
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
