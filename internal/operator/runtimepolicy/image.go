// SPDX-License-Identifier: Apache-2.0

package runtimepolicy

import (
	"context"
	"errors"
	"io/fs"
	"os"
	"slices"

	"funlab.casa/omen/internal/keylime/allowlist"
	"funlab.casa/omen/internal/util/errhint"
)

// addImage allows the programs in the root file system at dir. It does not follow symlinks.
//
// "keylime-policy --rootfs" would skip /var, which has dpkg's maintainer scripts, and every program
// that root does not own. It would also ignore files that it cannot read.
func addImage(ctx context.Context, list allowlist.List, dir string) error {
	root, err := os.OpenRoot(dir)
	if err != nil {
		return err
	}
	defer func() { _ = root.Close() }()
	if err := checkImage(root); err != nil {
		return err
	}
	return fs.WalkDir(root.FS(), ".", func(name string, item fs.DirEntry, err error) error {
		switch {
		case err != nil:
			return err
		case ctx.Err() != nil:
			return ctx.Err()
		case item.IsDir() && slices.Contains([]string{"dev", "proc", "run", "sys", "tmp", "var/tmp"}, name):
			return fs.SkipDir
		case !item.Type().IsRegular():
			return nil
		}
		return addImageFile(list, root, name)
	})
}

// checkImage rejects a directory that is not a root file system, or that is a running system.
func checkImage(root *os.Root) error {
	if _, err := root.Lstat("usr/bin"); err != nil {
		return errhint.Errorf("pass the top directory of an image. For a directory of packages, pass its files, as in updates/*.deb",
			"not a root file system: %w", err)
	}
	_, err := root.Lstat("proc/self")
	if err == nil {
		return errhint.Errorf("pass the image from which you install hosts, without /proc mounted in it", "a running system is not a trusted image")
	}
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	return err
}

func addImageFile(list allowlist.List, root *os.Root, name string) error {
	file, err := root.Open(name)
	if err != nil {
		return err
	}
	defer file.Close()
	info, err := file.Stat()
	if err != nil {
		return err
	}
	digest, err := allowlist.HashProgram("/"+name, info.Mode(), file)
	if err != nil || digest == "" {
		return err
	}
	return list.Add(digest, "/"+name)
}
