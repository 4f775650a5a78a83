// SPDX-License-Identifier: Apache-2.0

package main

import (
	"fmt"
	"io"
	"os"
	"path"
	"strings"

	"golang.org/x/sys/unix"

	"funlab.casa/omen/internal/keylime/allowlist"
	"funlab.casa/omen/internal/util/safefs"
)

// A measurer logs each version of a file once, as IMA does.
type measurer struct {
	logFile string
	seen    map[fileVersion]string // the interpreter of each measured file, or ""
}

type fileVersion struct {
	name          string
	device, inode uint64
	changed       unix.Timespec
}

func newMeasurer(logFile string) *measurer {
	return &measurer{logFile: logFile, seen: map[fileVersion]string{}}
}

// measureCall ignores the processes outside the container, and the calls that are about to fail.
func (m *measurer) measureCall(c call) error {
	process := fmt.Sprint("/proc/", c.pid)
	if isOutside(process) {
		return nil
	}
	switch c.number {
	case unix.SYS_MMAP:
		_, err := m.measure(fmt.Sprint(process, "/fd/", int32(c.args[4])))
		return err
	case unix.SYS_EXECVE:
		return m.measureProgram(process, process+"/cwd", readString(process, c.args[0]))
	}
	dir := fmt.Sprint(process, "/fd/", int32(c.args[0]))
	if int32(c.args[0]) == unix.AT_FDCWD {
		dir = process + "/cwd"
	}
	return m.measureProgram(process, dir, readString(process, c.args[1]))
}

func isOutside(process string) bool {
	own, _ := os.Stat("/")
	other, err := os.Stat(process + "/root")
	return err != nil || os.SameFile(own, other)
}

func readString(process string, address uint64) string {
	memory, err := os.Open(process + "/mem")
	if err != nil {
		return ""
	}
	defer memory.Close()
	buffer := make([]byte, unix.PathMax)
	_, _ = memory.ReadAt(buffer, int64(address)) // stops at the end of the mapping
	return unix.ByteSliceToString(buffer)
}

// measureProgram also measures a script's interpreter, as the kernel does.
func (m *measurer) measureProgram(process, dir, name string) error {
	const maxInterpreters = 4
	for range 1 + maxInterpreters {
		fd, err := openAs(process, dir, name)
		if err != nil {
			return nil //nolint:nilerr // the call fails too, as it does during a search of PATH
		}
		file := fmt.Sprint("/proc/self/fd/", fd)
		name = ""
		if unix.Access(file, unix.X_OK) == nil {
			name, err = m.measure(file)
		}
		unix.Close(fd)
		if err != nil || name == "" {
			return err
		}
	}
	return nil
}

// openAs resolves a name as the process would.
func openAs(process, dir, name string) (int, error) {
	if descriptor, ok := strings.CutPrefix(name, "/proc/self/fd/"); ok {
		dir, name = process+"/fd/"+descriptor, ""
	}
	if name == "" {
		return unix.Open(dir, unix.O_PATH, 0)
	}
	if !path.IsAbs(name) {
		rootName, _ := os.Readlink(process + "/root")
		dirName, _ := os.Readlink(dir)
		name = strings.TrimPrefix(dirName, rootName) + "/" + name
	}
	root, err := unix.Open(process+"/root", unix.O_PATH, 0)
	if err != nil {
		return 0, err
	}
	defer unix.Close(root)
	return safefs.OpenInRoot(root, name, unix.O_PATH)
}

// measure logs the regular file that a descriptor's symlink in /proc leads to, and returns its interpreter.
func (m *measurer) measure(link string) (interpreter string, err error) {
	var stat unix.Stat_t
	name, _ := os.Readlink(link) // from the root of the container, also for a process in a chroot
	if unix.Stat(link, &stat) != nil || stat.Mode&unix.S_IFMT != unix.S_IFREG {
		return "", nil //nolint:nilerr // the process is gone, or its call fails
	}
	version := fileVersion{name, stat.Dev, stat.Ino, stat.Ctim}
	if strings.HasPrefix(name, "/memfd:") { // IMA notices a change only when the last writer closes the file
		version.changed = unix.Timespec{}
	}
	if interpreter, isSeen := m.seen[version]; isSeen {
		return interpreter, nil
	}
	file, err := os.Open(link)
	if err != nil {
		return "", safefs.IgnoreNotExist(err)
	}
	defer file.Close()
	digest, err := allowlist.HashProgram(name, 0o111, file)
	if err != nil {
		return "", err
	}
	m.seen[version] = readInterpreter(file)
	return m.seen[version], appendEvent(m.logFile, event{Measured: &allowlist.Entry{Path: loggedName(name), Digest: digest}})
}

func readInterpreter(file io.ReaderAt) string {
	head := make([]byte, 256)
	length, _ := file.ReadAt(head, 0) // the file may be shorter
	line, isScript := strings.CutPrefix(string(head[:length]), "#!")
	if words := strings.Fields(line); isScript && len(words) > 0 {
		return words[0]
	}
	return ""
}

// loggedName returns IMA's name for the target of a symlink in /proc.
func loggedName(target string) string {
	target = strings.ReplaceAll(strings.TrimSuffix(target, " (deleted)"), " ", "_")
	if strings.HasPrefix(target, "/memfd:") {
		return target[1:]
	}
	return target
}
