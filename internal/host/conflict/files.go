// SPDX-License-Identifier: Apache-2.0

package conflict

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"slices"
	"strings"

	"golang.org/x/sys/unix"

	"funlab.casa/omen/internal/util/safefs"
)

// Limits for one scan.
const (
	maxFileSize   = 256 << 10 // bytes per file; the rest of a longer file is ignored
	maxTotalBytes = 64 << 20  // bytes in all files together
	maxDirEntries = 8192      // entries per directory
	maxErrors     = 8         // read errors to report per scan
)

// errScanLimit means that the scan skipped some data because it reached a limit.
var errScanLimit = errors.New("too much to read; the rest was skipped")

// sourceLine is a line of a file that is neither blank nor a comment.
type sourceLine struct {
	file   string
	number int
	text   string
}

func (l sourceLine) position() string { return fmt.Sprintf("%s:%d", l.file, l.number) }

// fileReader reads text files inside a root directory and caches their lines.
type fileReader struct {
	ctx       context.Context
	rootFD    int
	bytesLeft int // remainder of maxTotalBytes
	cache     map[string][]sourceLine
	errs      []error
}

// recordError stores err, up to a total of maxErrors errors. It ignores nil, "not found" errors,
// and errors that occur after the context is done.
func (f *fileReader) recordError(op, name string, err error) {
	absent := errors.Is(err, fs.ErrNotExist) || errors.Is(err, unix.ENOTDIR) || errors.Is(err, unix.ELOOP) || errors.Is(err, unix.ENXIO)
	if err != nil && !absent && f.ctx.Err() == nil && len(f.errs) < maxErrors {
		f.errs = append(f.errs, &fs.PathError{Op: op, Path: name, Err: err})
	}
}

// listDir returns the sorted entry names of a directory, or nil if the directory does not exist.
func (f *fileReader) listDir(name string) []string {
	fd, err := safefs.OpenInRoot(f.rootFD, name, unix.O_RDONLY|unix.O_DIRECTORY)
	if err != nil {
		f.recordError("open", name, err)
		return nil
	}
	dir := os.NewFile(uintptr(fd), name)
	defer dir.Close()
	names, err := dir.Readdirnames(maxDirEntries)
	if len(names) == maxDirEntries {
		err = errScanLimit
	}
	if !errors.Is(err, io.EOF) {
		f.recordError("read", name, err)
	}
	slices.Sort(names)
	return names
}

// readLines returns the lines of a text file, without blank lines and comments. It returns nil for
// a log or a binary file.
func (f *fileReader) readLines(name string) []sourceLine {
	if cached, ok := f.cache[name]; ok || f.ctx.Err() != nil {
		return cached
	}
	content, err := f.readText(name)
	f.recordError("read", name, err)
	var lines []sourceLine
	number := 0
	for text := range strings.Lines(content) {
		number++
		text = strings.TrimSpace(text)
		if text != "" && text[0] != '#' && text[0] != ';' {
			lines = append(lines, sourceLine{name, number, text})
		}
	}
	f.cache[name] = lines
	return lines
}

// isExecutable reports whether a file has any execute permission bit set.
func (f *fileReader) isExecutable(name string) bool {
	var stat unix.Stat_t
	fd, err := safefs.OpenInRoot(f.rootFD, name, unix.O_PATH)
	if err == nil {
		err = unix.Fstat(fd, &stat)
		unix.Close(fd)
	}
	return err == nil && stat.Mode&0o111 != 0
}

// virtualDirs lists the directories that the scan never reads. They contain no scripts, and reading
// their files can block or consume data.
var virtualDirs = []string{"/proc/", "/sys/", "/dev/"}

// isLog recognizes a log by its path, and OpenBao's audit log also by its first bytes. A log mentions
// what other programs have done.
func isLog(name string, head []byte) bool {
	return strings.HasPrefix(name, "/var/log/") || strings.HasSuffix(name, ".log") || bytes.HasPrefix(head, []byte(`{"time":`))
}

// readText returns the content of a text file. It returns "" for a log, and for a binary file, which it
// detects by a NUL in the first 512 bytes.
func (f *fileReader) readText(name string) (string, error) {
	if slices.ContainsFunc(virtualDirs, func(dir string) bool { return strings.HasPrefix(name, dir) }) {
		return "", nil
	}
	head, err := safefs.ReadFileInRoot(f.rootFD, name, 512)
	switch {
	case bytes.IndexByte(head, 0) >= 0, isLog(name, head):
		return "", nil
	case err != nil && !errors.Is(err, safefs.ErrTooLarge):
		return "", err
	case f.bytesLeft <= 0:
		return "", errScanLimit
	}
	text, err := safefs.ReadFileInRoot(f.rootFD, name, min(maxFileSize, int64(f.bytesLeft)))
	f.bytesLeft -= len(text)
	if errors.Is(err, safefs.ErrTooLarge) {
		err = nil
	}
	return string(text), err
}
