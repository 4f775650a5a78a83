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

// fileContent returns the content that i installs in the named file, or "" if i does not install
// that file.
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

// allowedContents returns the contents of the named file in the initial certificate set and in each
// of newSets.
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

// checkFilesIntact checks the live directory before recovery has run. Each file must exist and be
// complete. The files may belong to different certificate sets, because two files cannot be
// replaced in one atomic step.
func (b *testbed) checkFilesIntact(h *testHost, newSets []*certSet) error {
	for _, item := range b.nextSet.items {
		for _, name := range []string{item.Name + ".crt", item.Name + ".key", combinedFile} {
			allowed := b.allowedContents(name, newSets)
			if len(allowed) == 0 {
				continue // Keylime's certificates have no combined PEM file
			}
			content, _, err := h.readFile(h.installSet().Folder + "/" + name)
			if errors.Is(err, fs.ErrNotExist) && (b.initialSet() == nil || b.allowsMissingDir()) {
				continue
			}
			if err != nil {
				return fmt.Errorf("before recovery: %w", err)
			}
			if !slices.Contains(allowed, string(content)) {
				return fmt.Errorf("%s is torn: %d bytes", name, len(content))
			}
		}
	}
	return nil
}

// clone copies the host's files to a new root. It does not copy running services.
func (h *testHost) clone(root string) (*testHost, error) {
	cloned := h.hostAt(root)
	cloned.lostPower = h.lostPower
	cloned.ports = h.ports
	return cloned, copyTree(h.root, root)
}

// listWithHashes describes every entry under dir in root, including the SHA-256 of each regular
// file.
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
