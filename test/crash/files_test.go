// SPDX-License-Identifier: Apache-2.0

package crash

import (
	"crypto/sha256"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
)

// fileContent is what a file of the item holds.
func (i Item) fileContent(name string) string {
	switch name {
	case i.Name + ".crt":
		return i.Chain
	case i.Name + ".key":
		return i.Key
	case i.Files.Combined:
		return i.Key + i.Chain
	}
	return ""
}

// allowedContents are the contents that a file may have: of the set that stood, or a fresh one.
func (b *testbed) allowedContents(name string, newSets []*certSet) (contents []string) {
	for _, s := range append(slices.Clone(newSets), b.initialSet()) {
		if s == nil {
			continue
		}
		for _, item := range s.items {
			contents = append(contents, item.fileContent(name))
		}
		contents = append(contents, s.originalFiles[name])
	}
	return slices.DeleteFunc(contents, func(content string) bool { return content == "" })
}

// checkFilesIntact looks at what services read before anything was mended. A file may be of another
// set than the one beside it, since nothing turns two files in one step; but each is there,
// and whole.
func (b *testbed) checkFilesIntact(h *testHost, newSets []*certSet) error {
	for _, item := range b.next.items {
		for _, name := range []string{item.Name + ".crt", item.Name + ".key", combinedFile} {
			allowed := b.allowedContents(name, newSets)
			if len(allowed) == 0 {
				continue // a set of Keylime has no such file
			}
			content, _, err := h.readFile(h.installSet().Folder + "/" + name)
			if errors.Is(err, fs.ErrNotExist) && (b.initialSet() == nil || b.allowsGap()) {
				continue
			}
			if err != nil {
				return fmt.Errorf("before it was mended: %w", err)
			}
			if !slices.Contains(allowed, string(content)) {
				return fmt.Errorf("%s is torn: %d bytes", name, len(content))
			}
		}
	}
	return nil
}

// clone is the same host once more. What runs on it does not.
func (h *testHost) clone(root string) (*testHost, error) {
	cloned := h.hostAt(root)
	cloned.lostPower, cloned.ports = h.lostPower, h.ports
	return cloned, copyTree(h.root, root)
}

// listWithHashes lists all that is below a folder of a host, contents included.
func listWithHashes(root, dir string) (lines []string, err error) {
	err = filepath.WalkDir(filepath.Join(root, dir), func(path string, entry fs.DirEntry, err error) error {
		if err != nil {
			return err
		}
		line, err := describeEntry(strings.TrimPrefix(path, root), path, entry)
		if err == nil && entry.Type().IsRegular() {
			var content []byte
			content, err = os.ReadFile(path)
			line += fmt.Sprintf(" %x", sha256.Sum256(content))
		}
		lines = append(lines, line)
		return err
	})
	return lines, err
}
