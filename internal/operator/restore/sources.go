// SPDX-License-Identifier: Apache-2.0

package restore

import (
	"archive/tar"
	"bytes"
	"io"
	"os"
	"path"

	"funlab.casa/omen/internal/operator/backup"
	"funlab.casa/omen/internal/shared/savedpaths"
)

// placeAptSources gives the hosts' packages the sources of the lost machine. It leaves this machine's apt alone,
// because it may belong to another release, and apt stops if two files disagree about one source.
func (r *Restore) placeAptSources() error {
	return eachEntry(r.Machine, backup.AptSources, func(name string, header *tar.Header, content io.Reader) error {
		isSourceFile := path.Ext(name) == ".list" || path.Ext(name) == ".sources"
		if header.Typeflag != tar.TypeReg || !isSourceFile {
			return nil
		}
		saved, err := io.ReadAll(content)
		if err != nil {
			return err
		}
		if own, err := os.ReadFile(r.Path(name)); err == nil && bytes.Equal(own, saved) {
			return nil
		}
		target := path.Join(savedpaths.PackageSources, "from-backup-"+path.Base(name))
		r.note("Hosts may run the packages of the lost machine's %s, which is now %s.", name, target)
		return place(r.Path(target), header, bytes.NewReader(saved))
	})
}
