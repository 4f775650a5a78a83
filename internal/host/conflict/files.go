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

// What is read at most.
const (
	maxFileSize   = 256 << 10 // bytes of one file; of a longer one the beginning counts
	maxTotalBytes = 64 << 20  // of all files together
	maxDirEntries = 8192      // of one folder
	maxErrors     = 8         // errors
)

// errScanLimit means that a host has more to read than a search reads.
var errScanLimit = errors.New("too much to read; the rest was skipped")

// A sourceLine of a file that is no comment.
type sourceLine struct {
	file   string
	number int
	text   string
}

func (l sourceLine) position() string { return fmt.Sprintf("%s:%d", l.file, l.number) }

// fileReader reads text below one root, each file once.
type fileReader struct {
	ctx       context.Context
	rootFD    int // descriptor
	bytesLeft int // bytes
	cache     map[string][]sourceLine
	errs      []error
}

// recordError keeps the first errors. What is not there is none.
func (f *fileReader) recordError(op, name string, err error) {
	absent := errors.Is(err, fs.ErrNotExist) || errors.Is(err, unix.ENOTDIR) || errors.Is(err, unix.ELOOP) || errors.Is(err, unix.ENXIO)
	if err != nil && !absent && f.ctx.Err() == nil && len(f.errs) < maxErrors {
		f.errs = append(f.errs, &fs.PathError{Op: op, Path: name, Err: err})
	}
}

// listDir lists a folder, sorted; one that is not there is empty.
func (f *fileReader) listDir(name string) []string {
	fd, err := safefs.Inside(f.rootFD, name, unix.O_RDONLY|unix.O_DIRECTORY)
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

// readLines are those of a text file, without comments; none of what is no text.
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
		if text = strings.TrimSpace(text); text != "" && text[0] != '#' && text[0] != ';' {
			lines = append(lines, sourceLine{name, number, text})
		}
	}
	f.cache[name] = lines
	return lines
}

// isExecutable reports that a file can be run.
func (f *fileReader) isExecutable(name string) bool {
	var stat unix.Stat_t
	fd, err := safefs.Inside(f.rootFD, name, unix.O_PATH)
	if err == nil {
		err = unix.Fstat(fd, &stat)
		unix.Close(fd)
	}
	return err == nil && stat.Mode&0o111 != 0
}

// virtualDirs is what no script lies in, and where reading can wait or take something away.
var virtualDirs = []string{"/proc/", "/sys/", "/dev/"}

// readText returns a text; of a program it reads the head, which tells.
func (f *fileReader) readText(name string) (string, error) {
	if slices.ContainsFunc(virtualDirs, func(dir string) bool { return strings.HasPrefix(name, dir) }) {
		return "", nil
	}
	head, err := safefs.ReadInside(f.rootFD, name, 512)
	switch {
	case bytes.IndexByte(head, 0) >= 0:
		return "", nil
	case err != nil && !errors.Is(err, safefs.ErrTooLarge):
		return "", err
	case f.bytesLeft <= 0:
		return "", errScanLimit
	}
	text, err := safefs.ReadInside(f.rootFD, name, min(maxFileSize, int64(f.bytesLeft)))
	if f.bytesLeft -= len(text); errors.Is(err, safefs.ErrTooLarge) {
		err = nil
	}
	return string(text), err
}
