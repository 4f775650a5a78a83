// SPDX-License-Identifier: Apache-2.0

package runtimepolicy

import (
	"bufio"
	"bytes"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path"
	"regexp"
	"slices"
	"strings"
	"unicode"
	"unicode/utf8"
)

// maxEntries limits an allowlist. A policy of this size is near the verifier's upload limit.
const maxEntries = 500_000

// An entry allows one version of a file.
type entry struct {
	path   string // as IMA logs it
	digest string // SHA-256, in hex
}

// An allowlist is a set of entries.
type allowlist map[entry]bool

// readSources lists the programs in images, package files and lists of checksums.
func readSources(ctx context.Context, sources []string) (allowlist, error) {
	list := allowlist{}
	for _, source := range sources {
		if err := list.addSource(ctx, source); err != nil {
			return nil, fmt.Errorf("read %s: %w", source, err)
		}
	}
	return list, nil
}

// addSource recognizes a package by its content, whatever its file name is.
func (l allowlist) addSource(ctx context.Context, source string) error {
	info, err := os.Stat(source)
	if source == "-" && errors.Is(err, fs.ErrNotExist) {
		return l.addChecksums(os.Stdin)
	}
	if err != nil {
		return err
	}
	if info.IsDir() {
		return l.addImage(ctx, source)
	}
	var magic string
	if info.Mode().IsRegular() {
		if magic, err = readMagic(source); err != nil {
			return err
		}
	}
	switch {
	case magic == "!<arch>\n":
		return l.addDeb(ctx, source)
	case strings.HasPrefix(magic, "\xed\xab\xee\xdb"):
		return l.addRPM(ctx, source)
	}
	return l.addChecksumFile(source)
}

func readMagic(name string) (string, error) {
	file, err := os.Open(name)
	if err != nil {
		return "", err
	}
	defer file.Close()
	magic, err := io.ReadAll(io.LimitReader(file, 8))
	return string(magic), err
}

// kernelPattern matches the path of a kernel image, and captures its version.
var kernelPattern = regexp.MustCompile(`^(?:/boot/vmlinuz-([^/]+)|(?:/usr)?/lib/modules/([^/]+)/vmlinuz)$`)

// kexecNames returns the names under which IMA logs a kernel that kexec loads, or nil for any other
// file. kexec reads the kernel from /boot, and newer versions pass a copy in memory.
func kexecNames(name string) []string {
	match := kernelPattern.FindStringSubmatch(name)
	if match == nil {
		return nil
	}
	return []string{"/boot/vmlinuz-" + match[1] + match[2], "memfd:kernel"}
}

// add allows a digest under each of the paths, and a kernel also for kexec.
func (l allowlist) add(digest string, paths ...string) error {
	for _, name := range slices.Concat(paths, kexecNames(paths[0])) {
		name = strings.ReplaceAll(name, " ", "_") // as the kernel does in the IMA log
		// keylime-policy reads one entry per line, so a line break could smuggle in another entry.
		if !utf8.ValidString(name) || strings.ContainsFunc(name, unicode.IsControl) {
			return fmt.Errorf("a runtime policy cannot hold the file name %.300q", name)
		}
		if len(l) >= maxEntries {
			return fmt.Errorf("more than %d programs", maxEntries)
		}
		l[entry{path: name, digest: digest}] = true
	}
	return nil
}

// addIfProgram allows a file under each of the paths, unless it is a data file. Data files would
// multiply the size of the policy, which the verifier parses for every quote.
func (l allowlist) addIfProgram(content io.Reader, mode fs.FileMode, paths ...string) (digest string, err error) {
	reader := bufio.NewReader(content)
	head, err := reader.Peek(4)
	if err != nil && !errors.Is(err, io.EOF) {
		return "", err
	}
	isCode := bytes.HasPrefix(head, []byte("\x7fELF")) || bytes.HasPrefix(head, []byte("#!"))
	isCompressedModule := strings.Contains(path.Base(paths[0]), ".ko.")
	if mode&0o111 == 0 && !isCode && !isCompressedModule && !kernelPattern.MatchString(paths[0]) {
		return "", nil
	}
	hash := sha256.New()
	if _, err := io.Copy(hash, reader); err != nil {
		return "", err
	}
	digest = fmt.Sprintf("%x", hash.Sum(nil))
	return digest, l.add(digest, paths...)
}

// installedPaths returns the paths under which IMA may log a file from a package. IMA resolves
// symlinks, and most distributions link /bin, /sbin and /lib into /usr.
func installedPaths(name string) []string {
	name = path.Join("/", name)
	top, _, _ := strings.Cut(name[1:], "/")
	if slices.Contains([]string{"bin", "sbin", "lib", "lib32", "lib64", "libx32"}, top) {
		return []string{name, "/usr" + name}
	}
	return []string{name}
}

// countMissing returns the number of entries in l that other lacks.
func (l allowlist) countMissing(other allowlist) (count int) {
	for e := range l {
		if !other[e] {
			count++
		}
	}
	return count
}

// encode returns the list in the format of sha256sum, which keylime-policy reads.
func (l allowlist) encode() []byte {
	var lines []string
	for e := range l {
		lines = append(lines, e.digest+"  "+e.path+"\n")
	}
	slices.Sort(lines)
	return []byte(strings.Join(lines, ""))
}
