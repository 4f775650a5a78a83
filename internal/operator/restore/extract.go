// SPDX-License-Identifier: Apache-2.0

package restore

import (
	"archive/tar"
	"cmp"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"os/user"
	"path/filepath"
	"strconv"
	"strings"

	"funlab.casa/omen/internal/operator/backup"
	"funlab.casa/omen/internal/util/safefs"
)

// A visitor gets an entry of the archive, with its absolute name.
type visitor func(name string, header *tar.Header, content io.Reader) error

// eachEntry visits a group's entries in the decrypted archive.
func eachEntry(m backup.Machine, group backup.Group, visit visitor) error {
	file, err := os.Open(m.Path(filesArchive))
	if err != nil {
		return err
	}
	defer file.Close()
	return visitGroup(file, group, visit)
}

func visitGroup(r io.Reader, group backup.Group, visit visitor) error {
	for entries := tar.NewReader(r); ; {
		header, err := entries.Next()
		if errors.Is(err, io.EOF) {
			return nil
		}
		if err != nil {
			return fmt.Errorf("read the backup's files: %w", err)
		}
		name, isInGroup := strings.CutPrefix(header.Name, string(group)+"/")
		if !isInGroup {
			continue
		}
		if err := visit(filepath.Clean("/"+name), header, entries); err != nil {
			return err
		}
	}
}

// placeGroup writes a group's files below dir, and replaces existing files.
func placeGroup(m backup.Machine, group backup.Group, dir string) error {
	return eachEntry(m, group, func(name string, header *tar.Header, content io.Reader) error {
		return place(filepath.Join(dir, name), header, content)
	})
}

// readArchived returns one of the [backup.MachineFiles], or nil if the archive lacks it.
func readArchived(m backup.Machine, wanted string) (text []byte, err error) {
	err = eachEntry(m, backup.MachineFiles, func(name string, _ *tar.Header, content io.Reader) (err error) {
		if name == wanted {
			text, err = io.ReadAll(content)
		}
		return err
	})
	return text, err
}

// keepGroup gives w one group of the tar file that write produces.
func keepGroup(w io.Writer, group backup.Group, write func(io.Writer) error) error {
	reader, writer := io.Pipe()
	defer func() { _ = reader.Close() }() // ends the goroutine after an error
	go func() { writer.CloseWithError(write(writer)) }()
	kept := tar.NewWriter(w)
	err := visitGroup(reader, group, func(_ string, header *tar.Header, content io.Reader) error {
		if err := kept.WriteHeader(header); err != nil {
			return err
		}
		_, err := io.Copy(kept, content)
		return err
	})
	if err != nil {
		return err
	}
	_, err = io.Copy(io.Discard, reader) // write compares its checksum after the end of the tar file
	return cmp.Or(err, kept.Close())
}

// place creates a file or directory with the entry's mode and owner.
func place(path string, header *tar.Header, content io.Reader) error {
	if err := os.MkdirAll(filepath.Dir(path), 0o755); err != nil {
		return err
	}
	if header.Typeflag != tar.TypeDir {
		return replaceFile(path, header, content)
	}
	if err := os.MkdirAll(path, 0o700); err != nil {
		return err
	}
	dir, err := os.Open(path)
	if err != nil {
		return err
	}
	defer dir.Close()
	return setOwnerAndMode(dir, header)
}

// setOwnerAndMode takes root in place of a user or group that this machine lacks.
func setOwnerAndMode(file *os.File, header *tar.Header) error {
	uid, gid := 0, 0
	if account, err := user.Lookup(header.Uname); err == nil {
		uid, _ = strconv.Atoi(account.Uid) // always a number on Linux
	}
	if group, err := user.LookupGroup(header.Gname); err == nil {
		gid, _ = strconv.Atoi(group.Gid)
	}
	if err := file.Chown(uid, gid); err != nil {
		return err
	}
	return file.Chmod(header.FileInfo().Mode() & (fs.ModePerm | fs.ModeSticky))
}

// replaceFile is atomic, and never writes through a symlink. The next run deletes what a killed one has left.
func replaceFile(path string, header *tar.Header, content io.Reader) error {
	temporary := filepath.Join(filepath.Dir(path), ".omen-restore")
	if err := safefs.IgnoreNotExist(os.Remove(temporary)); err != nil {
		return err
	}
	file, err := os.OpenFile(temporary, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o600)
	if err != nil {
		return err
	}
	defer func() { _ = os.Remove(temporary) }() // it is gone after a success
	defer file.Close()
	if _, err := io.Copy(file, content); err != nil {
		return err
	}
	if err := setOwnerAndMode(file, header); err != nil {
		return err
	}
	return os.Rename(temporary, path)
}
