// SPDX-License-Identifier: Apache-2.0

package allowlist

import (
	"archive/tar"
	"errors"
	"fmt"
	"io"
	"path"
)

// AddTar allows the programs in a tar archive, and follows no symlink. place returns a member's paths on a host,
// given its clean, absolute name.
func (l List) AddTar(r io.Reader, place func(name string, header *tar.Header) ([]string, error)) error {
	digests := map[string]string{} // of the programs so far, for hard links to them
	return walkTar(r, func(name string, header *tar.Header, content io.Reader) error {
		paths, err := place(name, header)
		if err != nil {
			return err
		}
		var digest string
		switch header.Typeflag {
		case tar.TypeReg, tar.TypeGNUSparse:
			digest, err = HashProgram(name, header.FileInfo().Mode(), content)
		case tar.TypeLink:
			digest = digests[path.Clean("/"+header.Linkname)]
		}
		if digest == "" {
			return err
		}
		digests[name] = digest
		return l.Add(digest, paths...)
	})
}

// walkTar calls visit for each member of an archive.
func walkTar(r io.Reader, visit func(name string, header *tar.Header, content io.Reader) error) error {
	archive := tar.NewReader(r)
	for {
		header, err := archive.Next()
		if errors.Is(err, io.EOF) {
			return nil
		}
		if err != nil {
			return err
		}
		if err := visit(path.Clean("/"+header.Name), header, archive); err != nil {
			return fmt.Errorf("%.300q: %w", header.Name, err)
		}
	}
}
