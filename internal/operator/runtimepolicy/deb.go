// SPDX-License-Identifier: Apache-2.0

package runtimepolicy

import (
	"archive/tar"
	"context"
	"errors"
	"fmt"
	"io"
	"path"
	"strings"
)

// addDeb allows the programs and the maintainer scripts of a .deb file. It extracts nothing.
func (l allowlist) addDeb(ctx context.Context, file string) error {
	name, err := dpkgName(ctx, file)
	if err != nil {
		return err
	}
	// dpkg runs maintainer scripts from tmp.ci while it unpacks, and from info afterwards.
	scriptPaths := func(script string) []string {
		script = path.Base(script)
		return []string{"/var/lib/dpkg/tmp.ci/" + script, "/var/lib/dpkg/info/" + name + "." + script}
	}
	readScripts := func(archive io.Reader) error { return l.addTar(archive, scriptPaths) }
	if err := streamPackage(ctx, file, readScripts, "dpkg-deb", "--ctrl-tarfile"); err != nil {
		return err
	}
	readFiles := func(archive io.Reader) error { return l.addTar(archive, installedPaths) }
	return streamPackage(ctx, file, readFiles, "dpkg-deb", "--fsys-tarfile")
}

// dpkgName returns the name of a package in /var/lib/dpkg/info.
func dpkgName(ctx context.Context, file string) (string, error) {
	output, err := queryPackage(ctx, file, "dpkg-deb", "--show", "--showformat=${Package} ${Architecture} ${Multi-Arch}")
	if err != nil {
		return "", err
	}
	fields := strings.Fields(output)
	if len(fields) < 2 {
		return "", errors.New("the package has no name or no architecture")
	}
	if fields[len(fields)-1] == "same" {
		return fields[0] + ":" + fields[1], nil
	}
	return fields[0], nil
}

// addTar allows the programs in a tar archive. paths maps a member's name to its paths on a host.
func (l allowlist) addTar(r io.Reader, paths func(string) []string) error {
	archive := tar.NewReader(r)
	digests := map[string]string{} // of the programs so far, for hard links to them
	for {
		header, err := archive.Next()
		if errors.Is(err, io.EOF) {
			return nil
		}
		if err != nil {
			return err
		}
		var digest string
		switch {
		case header.Typeflag == tar.TypeReg:
			digest, err = l.addIfProgram(archive, header.FileInfo().Mode(), paths(header.Name)...)
		case header.Typeflag == tar.TypeLink && digests[header.Linkname] != "":
			err = l.add(digests[header.Linkname], paths(header.Name)...)
		}
		if err != nil {
			return fmt.Errorf("%q: %w", header.Name, err)
		}
		if digest != "" {
			digests[header.Name] = digest
		}
	}
}
