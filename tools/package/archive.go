// SPDX-License-Identifier: Apache-2.0

package main

import (
	"archive/tar"
	"cmp"
	"fmt"
	"io"
	"os"
	"slices"
	"strings"

	"github.com/goreleaser/nfpm/v2"
	"github.com/goreleaser/nfpm/v2/files"
	"github.com/klauspost/compress/gzip"
)

// archive is an nfpm.Packager that writes a tarball to be unpacked with "tar -C / -xf". The tarball
// has no entries for system directories such as /usr, because tar would change their modes and
// replace those that are symlinks.
type archive struct{}

// ConventionalFileName returns a name such as omen-agent-0.2.0-linux-amd64.tar.gz.
func (archive) ConventionalFileName(info *nfpm.Info) string {
	return fmt.Sprintf("%s-%s-linux-%s.tar.gz", info.Name, strings.TrimSuffix(info.Version+"-"+info.Prerelease, "-"), info.Arch)
}

// Package writes the archive.
func (archive) Package(info *nfpm.Info, out io.Writer) error {
	gz := gzip.NewWriter(out)
	w := tar.NewWriter(gz)
	byName := func(a, b *files.Content) int { return cmp.Compare(a.Destination, b.Destination) }
	for _, entry := range slices.SortedFunc(slices.Values(info.Contents), byName) {
		if err := writeEntry(w, entry); err != nil {
			return err
		}
	}
	if err := w.Close(); err != nil {
		return err
	}
	return gz.Close()
}

func writeEntry(w *tar.Writer, entry *files.Content) (err error) {
	var content []byte
	header := &tar.Header{Name: strings.Trim(entry.Destination, "/"), Mode: int64(entry.Mode()), ModTime: entry.ModTime(), Uname: "root", Gname: "root"}
	switch entry.Type {
	case files.TypeRPMGhost:
		return nil
	case files.TypeDir:
		header.Typeflag = tar.TypeDir
		header.Name += "/"
	case files.TypeSymlink:
		header.Typeflag = tar.TypeSymlink
		header.Linkname = entry.Source
		header.Mode = 0o777
	default:
		if content, err = os.ReadFile(entry.Source); err != nil {
			return err
		}
		header.Size = int64(len(content))
	}
	if err := w.WriteHeader(header); err != nil {
		return err
	}
	_, err = w.Write(content)
	return err
}
