// SPDX-License-Identifier: Apache-2.0

package repo

import (
	"archive/tar"
	"bytes"
	"compress/gzip"
	"fmt"
	"io"
	"path"
	"time"

	"github.com/blakesmith/ar"

	"funlab.casa/omen/tools/signing"
)

// indexAPT returns the indexes of a flat repository, in which all architectures share one
// Packages file. See https://wiki.debian.org/DebianRepository/Format.
func indexAPT(debs []file, date time.Time, key *signing.Key) ([]file, error) {
	packages, err := packagesIndex(debs)
	if err != nil {
		return nil, err
	}
	compressed, err := compress(packages)
	if err != nil {
		return nil, err
	}
	release := releaseIndex(date, packages, compressed)
	indexes := []file{packages, compressed, release}
	if key == nil {
		return indexes, nil
	}
	signed, err := key.ClearSign(release.content)
	if err != nil {
		return nil, fmt.Errorf("sign %s: %w", release.name, err)
	}
	return append(indexes, file{"InRelease", signed}), nil
}

func packagesIndex(debs []file) (file, error) {
	var out bytes.Buffer
	for _, deb := range debs {
		control, err := readControl(deb.content)
		if err != nil {
			return file{}, fmt.Errorf("read %s: %w", deb.name, err)
		}
		fmt.Fprintf(&out, "%s\n", bytes.TrimSpace(control))
		fmt.Fprintf(&out, "Filename: ./%s\nSize: %d\nSHA256: %s\n\n", deb.name, len(deb.content), deb.checksum())
	}
	return file{"Packages", out.Bytes()}, nil
}

// releaseIndex returns the Release file. It has no Valid-Until field, because the index could
// expire between two releases and block installations. Origin and Label must never change, or apt
// would require confirmation on every host.
func releaseIndex(date time.Time, indexes ...file) file {
	var out bytes.Buffer
	fmt.Fprintf(&out, "Origin: Omen\nLabel: Omen\nDate: %s\nSHA256:\n", date.UTC().Format(time.RFC1123))
	for _, index := range indexes {
		fmt.Fprintf(&out, " %s %d %s\n", index.checksum(), len(index.content), index.name)
	}
	return file{"Release", out.Bytes()}
}

// readControl returns the control file of a .deb.
func readControl(deb []byte) ([]byte, error) {
	members := ar.NewReader(bytes.NewReader(deb))
	for {
		member, err := members.Next()
		if err != nil {
			return nil, fmt.Errorf("find control.tar.gz: %w", err)
		}
		if member.Name == "control.tar.gz" {
			break
		}
	}
	archive, err := gzip.NewReader(members)
	if err != nil {
		return nil, err
	}
	entries := tar.NewReader(archive)
	for {
		entry, err := entries.Next()
		if err != nil {
			return nil, fmt.Errorf("find the control file: %w", err)
		}
		if path.Clean(entry.Name) == "control" {
			return io.ReadAll(entries)
		}
	}
}
