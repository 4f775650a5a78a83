// SPDX-License-Identifier: Apache-2.0

package runtimepolicy

import (
	"context"
	"errors"
	"io"
	"io/fs"
	"os"
	"path"
	"slices"

	"funlab.casa/omen/internal/keylime/allowlist"
	"funlab.casa/omen/internal/util/errhint"
	"funlab.casa/omen/internal/util/safefs"
)

var (
	errRunningSystem = errhint.Errorf("pass the image from which you install hosts, without /proc mounted in it", "a running system is not a trusted image")
	errPackages      = errhint.Errorf("pass its files instead, as in updates/*.deb", "it is a directory of packages")
)

// A directory is a source that is an image, or that holds an operator's own files.
type directory struct {
	root    *os.Root
	at      place
	isImage bool

	programs    allowlist.List
	hasPackages bool
}

// readDirectory lists the programs below dir. It does not follow symlinks.
//
// "keylime-policy --rootfs" would skip /var, which has dpkg's maintainer scripts, and every program
// that root does not own. It would also ignore files that it cannot read.
func readDirectory(ctx context.Context, dir string, at place) (source, error) {
	root, err := os.OpenRoot(dir)
	if err != nil {
		return source{}, err
	}
	defer func() { _ = root.Close() }()
	if err := checkNotRunning(root); err != nil {
		return source{}, err
	}
	_, err = root.Lstat("usr/bin")
	d := &directory{root: root, at: at, isImage: err == nil && at == "", programs: allowlist.List{}}
	if err := fs.WalkDir(root.FS(), ".", d.visitor(ctx)); err != nil {
		return source{}, err
	}
	switch {
	case d.isImage:
		return source{kind: imageSource, programs: d.programs}, nil
	case d.hasPackages && len(d.programs) == 0:
		return source{}, errPackages
	}
	return at.finish(directorySource, d.programs)
}

func checkNotRunning(root *os.Root) error {
	if info, err := root.Lstat("proc"); err != nil || !info.IsDir() {
		return safefs.IgnoreNotExist(err)
	}
	_, err := root.Lstat("proc/self")
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err != nil {
		return err
	}
	return errRunningSystem
}

func (d *directory) visitor(ctx context.Context) fs.WalkDirFunc {
	return func(name string, item fs.DirEntry, err error) error {
		isVolatile := slices.Contains([]string{"dev", "proc", "run", "sys", "tmp", "var/tmp"}, name)
		switch {
		case err != nil:
			return err
		case ctx.Err() != nil:
			return ctx.Err()
		case item.IsDir() && d.isImage && isVolatile:
			return fs.SkipDir
		case !item.Type().IsRegular():
			return nil
		}
		return d.addFile(name)
	}
}

func (d *directory) addFile(name string) error {
	file, err := d.root.Open(name)
	if err != nil {
		return err
	}
	defer file.Close()
	info, err := file.Stat()
	if err != nil {
		return err
	}
	paths := []string{"/" + name}
	if !d.isImage {
		paths = d.at.paths(name)
		if isPackage(file) {
			return d.notePackage(name)
		}
	}
	digest, err := allowlist.HashProgram("/"+name, info.Mode(), file)
	if err != nil || digest == "" {
		return err
	}
	return d.programs.Add(digest, paths...)
}

// notePackage refuses a package at the top, where a host has none. A script next to it must not hide that mistake.
func (d *directory) notePackage(name string) error {
	d.hasPackages = true
	if d.at == "" && path.Dir(name) == "." {
		return errPackages
	}
	return nil
}

func isPackage(file io.ReaderAt) bool {
	head := make([]byte, len(debianPackageMagic))
	_, _ = file.ReadAt(head, 0) // a shorter file is no package
	return string(head) == debianPackageMagic || string(head[:len(rpmMagic)]) == rpmMagic
}
