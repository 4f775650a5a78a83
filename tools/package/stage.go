// SPDX-License-Identifier: Apache-2.0

package main

import (
	"bytes"
	"compress/gzip"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strings"

	"github.com/goreleaser/nfpm/v2/files"
)

// stageContents writes a package's files to the work directory, and returns the list of contents
// for nfpm.
func (b builder) stageContents(binaryPath string, licenses []byte, spec packageSpec, f format) (files.Contents, error) {
	all := slices.Concat(spec.files, spec.formatFiles[f.baseFormat], f.docs(b, spec, licenses))
	contents := files.Contents{b.fileEntry(spec.binaryPath, binaryPath, 0o755)}
	for _, item := range all {
		staged, err := b.stageFile(spec, f, item)
		if err != nil {
			return nil, err
		}
		entry := b.fileEntry(item.path, staged, 0o644)
		if item.isProgram {
			entry.FileInfo.Mode = 0o755
		}
		entry.Type = f.fileType(item.path)
		contents = append(contents, entry)
	}
	for _, item := range spec.symlinks {
		contents = append(contents, &files.Content{Source: item.target, Destination: item.path, Type: files.TypeSymlink, FileInfo: &files.ContentFileInfo{MTime: b.Date}})
	}
	// nfpm omits ghost files from formats that do not support them.
	for _, path := range spec.ghosts {
		contents = append(contents, &files.Content{Destination: path, Type: files.TypeRPMGhost, FileInfo: &files.ContentFileInfo{Mode: 0o755, MTime: b.Date}})
	}
	for _, dir := range slices.Concat(spec.dirs, spec.ownedDirs(all)) {
		contents = append(contents, &files.Content{Destination: dir, Type: files.TypeDir, FileInfo: &files.ContentFileInfo{Mode: 0o755, MTime: b.Date}})
	}
	return contents, nil
}

// ownedDirs returns the directories that the package owns. These are the files' parent directories
// that are named after the package or are below such a directory. rpm removes a directory only if
// the package lists it.
func (spec packageSpec) ownedDirs(all []file) (dirs []string) {
	for _, f := range all {
		for dir := path.Dir(f.path); strings.Contains(dir, "/"+spec.program); dir = path.Dir(dir) {
			if !slices.Contains(dirs, dir) {
				dirs = append(dirs, dir)
			}
		}
	}
	return dirs
}

func (b builder) fileEntry(path, source string, mode os.FileMode) *files.Content {
	return &files.Content{Source: source, Destination: path, Type: files.TypeFile, FileInfo: &files.ContentFileInfo{Mode: mode, MTime: b.Date}}
}

// stageFile reads and optionally compresses a file, writes it to the work directory, and returns
// its path there.
func (b builder) stageFile(spec packageSpec, f format, packageFile file) (string, error) {
	content := packageFile.content
	if packageFile.source != "" {
		var err error
		if content, err = os.ReadFile(filepath.Join(b.SourceDir, packageFile.source)); err != nil {
			return "", err
		}
	}
	if packageFile.compress {
		var err error
		if content, err = gzipBytes(content); err != nil {
			return "", err
		}
	}
	return b.writeStaged(spec, f, packageFile.path, content)
}

// writeStaged writes content to the staging directory for this package and format, and returns the
// file's path.
func (b builder) writeStaged(spec packageSpec, f format, name string, content []byte) (string, error) {
	path := filepath.Join(b.workDir, f.name, spec.program, name)
	if err := os.MkdirAll(filepath.Dir(path), 0o700); err != nil {
		return "", err
	}
	return path, os.WriteFile(path, content, 0o600) //nolint:gosec // the paths come from the package specs
}

// gzipBytes compresses content. The gzip header has no file name or time, so the output is
// reproducible.
func gzipBytes(content []byte) ([]byte, error) {
	var out bytes.Buffer
	w, err := gzip.NewWriterLevel(&out, gzip.BestCompression)
	if err != nil {
		return nil, err
	}
	if _, err := w.Write(content); err != nil {
		return nil, err
	}
	err = w.Close()
	return out.Bytes(), err
}
