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
	maxFile   = 256 << 10 // bytes of one file; of a longer one the beginning counts
	maxBytes  = 64 << 20  // of all files together
	maxNames  = 8192      // of one folder
	maxReport = 8         // errors
)

// errSpent means that a host has more to read than a search reads.
var errSpent = errors.New("too much to read; the rest was skipped")

// A line of a file that is no comment.
type line struct {
	file   string
	number int
	text   string
}

func (l line) place() string { return fmt.Sprintf("%s:%d", l.file, l.number) }

// files reads text below one root, each file once.
type files struct {
	ctx  context.Context
	root int // descriptor
	left int // bytes
	kept map[string][]line
	errs []error
}

// note keeps the first errors. What is not there is none.
func (f *files) note(op, name string, err error) {
	absent := errors.Is(err, fs.ErrNotExist) || errors.Is(err, unix.ENOTDIR) || errors.Is(err, unix.ELOOP) || errors.Is(err, unix.ENXIO)
	if err != nil && !absent && f.ctx.Err() == nil && len(f.errs) < maxReport {
		f.errs = append(f.errs, &fs.PathError{Op: op, Path: name, Err: err})
	}
}

// folder lists a folder, sorted; one that is not there is empty.
func (f *files) folder(name string) []string {
	fd, err := safefs.Inside(f.root, name, unix.O_RDONLY|unix.O_DIRECTORY)
	if err != nil {
		f.note("open", name, err)
		return nil
	}
	dir := os.NewFile(uintptr(fd), name)
	defer dir.Close()
	names, err := dir.Readdirnames(maxNames)
	if len(names) == maxNames {
		err = errSpent
	}
	if !errors.Is(err, io.EOF) {
		f.note("read", name, err)
	}
	slices.Sort(names)
	return names
}

// lines are those of a text file, without comments; none of what is no text.
func (f *files) lines(name string) []line {
	if known, read := f.kept[name]; read || f.ctx.Err() != nil {
		return known
	}
	content, err := f.read(name)
	f.note("read", name, err)
	var all []line
	number := 0
	for text := range strings.Lines(content) {
		number++
		if text = strings.TrimSpace(text); text != "" && text[0] != '#' && text[0] != ';' {
			all = append(all, line{name, number, text})
		}
	}
	f.kept[name] = all
	return all
}

// executable reports that a file can be run.
func (f *files) executable(name string) bool {
	var stat unix.Stat_t
	fd, err := safefs.Inside(f.root, name, unix.O_PATH)
	if err == nil {
		err = unix.Fstat(fd, &stat)
		unix.Close(fd)
	}
	return err == nil && stat.Mode&0o111 != 0
}

// kernel is what no script lies in, and where reading can wait or take something away.
var kernel = []string{"/proc/", "/sys/", "/dev/"}

// read returns a text; of a program it reads the head, which tells.
func (f *files) read(name string) (string, error) {
	if slices.ContainsFunc(kernel, func(folder string) bool { return strings.HasPrefix(name, folder) }) {
		return "", nil
	}
	head, err := safefs.ReadInside(f.root, name, 512)
	switch {
	case bytes.IndexByte(head, 0) >= 0:
		return "", nil
	case err != nil && !errors.Is(err, safefs.ErrTooLarge):
		return "", err
	case f.left <= 0:
		return "", errSpent
	}
	text, err := safefs.ReadInside(f.root, name, min(maxFile, int64(f.left)))
	if f.left -= len(text); errors.Is(err, safefs.ErrTooLarge) {
		err = nil
	}
	return string(text), err
}
