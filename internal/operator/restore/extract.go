// SPDX-License-Identifier: Apache-2.0

package restore

import (
	"archive/tar"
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

// eachEntry calls visit for a group's entries in the decrypted archive, with their absolute names.
func eachEntry(m backup.Machine, group backup.Group, visit func(name string, header *tar.Header, content io.Reader) error) error {
	file, err := os.Open(m.Path(filesArchive))
	if err != nil {
		return err
	}
	defer file.Close()
	for entries := tar.NewReader(file); ; {
		header, err := entries.Next()
		if errors.Is(err, io.EOF) {
			return nil
		}
		if err != nil {
			return fmt.Errorf("%s: %w", filesArchive, err)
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

// place creates a file or directory with the entry's mode and owner. A user or group that this machine lacks
// becomes root.
func place(path string, header *tar.Header, content io.Reader) (err error) {
	if err := os.MkdirAll(filepath.Dir(path), 0o755); err != nil {
		return err
	}
	var file *os.File
	if header.Typeflag == tar.TypeDir {
		file, err = openDirectory(path)
	} else {
		file, err = replaceFile(path, content)
	}
	if err != nil {
		return err
	}
	defer file.Close()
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

func openDirectory(path string) (*os.File, error) {
	if err := os.MkdirAll(path, 0o700); err != nil {
		return nil, err
	}
	return os.Open(path)
}

// replaceFile never writes through a symlink. It need not be atomic, because an interrupted step runs again.
func replaceFile(path string, content io.Reader) (*os.File, error) {
	if err := safefs.IgnoreNotExist(os.Remove(path)); err != nil {
		return nil, err
	}
	file, err := os.OpenFile(path, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o600)
	if err != nil {
		return nil, err
	}
	if _, err := io.Copy(file, content); err != nil {
		return nil, errors.Join(err, file.Close())
	}
	return file, nil
}
