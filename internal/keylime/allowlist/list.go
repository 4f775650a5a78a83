// SPDX-License-Identifier: Apache-2.0

package allowlist

import (
	"bytes"
	"cmp"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"maps"
	"os"
	"path"
	"slices"
	"strings"
	"unicode"
	"unicode/utf8"

	"funlab.casa/omen/internal/util/lazyregexp"
)

// maxEntries limits a list. A policy of this size is near the verifier's upload limit.
const maxEntries = 500_000

// An Entry allows one version of a file.
type Entry struct {
	Path   string // as IMA logs it
	Digest string // SHA-256, in hex
}

// A List is a set of entries.
type List map[Entry]bool

// kernelPattern matches the path of a kernel image, and captures its version.
var kernelPattern = lazyregexp.New(`^(?:/boot/vmlinuz-([^/]+)|(?:/usr)?/lib/modules/([^/]+)/vmlinuz)$`)

// IsKernel reports whether name is the path of a kernel image.
func IsKernel(name string) bool { return kernelPattern.MatchString(name) }

// kexecNames returns the names under which IMA logs a kernel that kexec loads, or nil for any other
// file. kexec reads the kernel from /boot, and newer versions pass a copy in memory.
func kexecNames(name string) []string {
	match := kernelPattern.FindStringSubmatch(name)
	if match == nil {
		return nil
	}
	return []string{"/boot/vmlinuz-" + match[1] + match[2], "memfd:kernel"}
}

// Add allows a digest under each of the paths, and a kernel also for kexec.
func (l List) Add(digest string, paths ...string) error {
	for _, name := range paths {
		for _, logged := range append(kexecNames(name), name) {
			if err := l.insert(Entry{Path: escapeSpaces(logged), Digest: digest}); err != nil {
				return err
			}
		}
	}
	return nil
}

func (l List) insert(e Entry) error {
	// An encoded list has one entry per line, so a line break could smuggle in another entry.
	if !utf8.ValidString(e.Path) || strings.ContainsFunc(e.Path, unicode.IsControl) {
		return fmt.Errorf("a runtime policy cannot hold the file name %.300q", e.Path)
	}
	if len(l) >= maxEntries {
		return fmt.Errorf("more than %d programs", maxEntries)
	}
	l[e] = true
	return nil
}

// IsProgram reports whether IMA may measure a file. head is the start of its content, of which four bytes suffice.
func IsProgram(name string, mode fs.FileMode, head []byte) bool {
	isCode := bytes.HasPrefix(head, []byte("\x7fELF")) || bytes.HasPrefix(head, []byte("#!"))
	isCompressedModule := strings.Contains(path.Base(name), ".ko.")
	return mode&0o111 != 0 || isCode || isCompressedModule || IsKernel(name)
}

// HashProgram returns the digest of a file, or "" for a data file. Data files would multiply the size of
// the policy, which the verifier parses for every quote.
func HashProgram(name string, mode fs.FileMode, content io.Reader) (string, error) {
	head, err := io.ReadAll(io.LimitReader(content, 4))
	if err != nil || !IsProgram(name, mode, head) {
		return "", err
	}
	hash := sha256.New()
	hash.Write(head)
	if _, err := io.Copy(hash, content); err != nil {
		return "", err
	}
	return hex.EncodeToString(hash.Sum(nil)), nil
}

// HashFile returns the SHA-256 of any file, in hex.
func HashFile(name string) (string, error) {
	file, err := os.Open(name)
	if err != nil {
		return "", err
	}
	defer file.Close()
	hash := sha256.New()
	if _, err := io.Copy(hash, file); err != nil {
		return "", err
	}
	return hex.EncodeToString(hash.Sum(nil)), nil
}

// CountMissing returns the number of entries in l that other lacks.
func (l List) CountMissing(other List) (count int) {
	for e := range l {
		if !other[e] {
			count++
		}
	}
	return count
}

// Union returns a new list with the entries of l and other.
func (l List) Union(other List) List {
	union := make(List, len(l)+len(other))
	maps.Copy(union, l)
	maps.Copy(union, other)
	return union
}

// sorted returns the entries in the order of their paths.
func (l List) sorted() []Entry {
	return slices.SortedFunc(maps.Keys(l), func(a, b Entry) int {
		return cmp.Or(cmp.Compare(a.Path, b.Path), cmp.Compare(a.Digest, b.Digest))
	})
}

// Encode returns the sorted list in the format of sha256sum.
func (l List) Encode() []byte {
	lines := make([]string, 0, len(l))
	for e := range l {
		lines = append(lines, e.Digest+"  "+e.Path+"\n")
	}
	slices.Sort(lines)
	return []byte(strings.Join(lines, ""))
}

// DecodeList parses the output of [List.Encode], and no other format.
func DecodeList(data []byte) (List, error) {
	list := make(List, min(maxEntries, bytes.Count(data, []byte("\n"))))
	for line := range strings.Lines(string(data)) {
		line, isComplete := strings.CutSuffix(line, "\n")
		digest, name, _ := strings.Cut(line, "  ")
		if !isComplete || !IsSHA256(digest) || name == "" {
			return nil, errors.New("a line is not a SHA-256 digest and a file name")
		}
		if err := list.insert(Entry{Path: name, Digest: digest}); err != nil {
			return nil, err
		}
	}
	return list, nil
}

// IsSHA256 reports whether digest has the format of a SHA-256 digest in a policy.
func IsSHA256(digest string) bool {
	return len(digest) == 2*sha256.Size && strings.TrimLeft(digest, "0123456789abcdef") == ""
}
