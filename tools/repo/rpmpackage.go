// SPDX-License-Identifier: Apache-2.0

package repo

import (
	"bytes"
	"encoding/xml"
	"fmt"
	"strings"

	"github.com/cavaliergopher/rpm"
)

// primary is primary.xml, which describes each package and its dependencies.
type primary struct {
	XMLName   xml.Name         `xml:"http://linux.duke.edu/metadata/common metadata"`
	Namespace string           `xml:"xmlns:rpm,attr"`
	Count     int              `xml:"packages,attr"`
	Packages  []primaryPackage `xml:"package"`
}

type primaryPackage struct {
	Type        string       `xml:"type,attr"`
	Name        string       `xml:"name"`
	Arch        string       `xml:"arch"`
	Version     version      `xml:"version"`
	Checksum    checksum     `xml:"checksum"`
	Summary     string       `xml:"summary"`
	Description string       `xml:"description"`
	Packager    string       `xml:"packager"`
	URL         string       `xml:"url"`
	Time        times        `xml:"time"`
	Size        sizes        `xml:"size"`
	Location    location     `xml:"location"`
	License     string       `xml:"format>rpm:license"`
	SourceRPM   string       `xml:"format>rpm:sourcerpm"`
	Provides    []dependency `xml:"format>rpm:provides>rpm:entry"`
	Requires    []dependency `xml:"format>rpm:requires>rpm:entry"`
	Recommends  []dependency `xml:"format>rpm:recommends>rpm:entry"`
	Files       []fileEntry  `xml:"format>file"`
}

type version struct {
	Epoch   int    `xml:"epoch,attr"`
	Version string `xml:"ver,attr,omitempty"`
	Release string `xml:"rel,attr,omitempty"`
}

type times struct {
	File  int64 `xml:"file,attr"`
	Build int64 `xml:"build,attr"`
}

type sizes struct {
	Package   int    `xml:"package,attr"`
	Installed uint64 `xml:"installed,attr"`
}

type dependency struct {
	Name  string `xml:"name,attr"`
	Flags string `xml:"flags,attr,omitempty"`
	version
}

// filelists is filelists.xml, which lists the files of each package.
type filelists struct {
	XMLName  xml.Name   `xml:"http://linux.duke.edu/metadata/filelists filelists"`
	Count    int        `xml:"packages,attr"`
	Packages []filelist `xml:"package"`
}

type filelist struct {
	PkgID   string      `xml:"pkgid,attr"`
	Name    string      `xml:"name,attr"`
	Arch    string      `xml:"arch,attr"`
	Version version     `xml:"version"`
	Files   []fileEntry `xml:"file"`
}

type fileEntry struct {
	Type string `xml:"type,attr,omitempty"`
	Path string `xml:",chardata"`
}

func describeRPMs(rpms []file) (primary, filelists, error) {
	packages := primary{Namespace: "http://linux.duke.edu/metadata/rpm", Count: len(rpms)}
	lists := filelists{Count: len(rpms)}
	for _, f := range rpms {
		header, err := rpm.Read(bytes.NewReader(f.content))
		if err != nil {
			return primary{}, filelists{}, fmt.Errorf("read %s: %w", f.name, err)
		}
		p := describeRPM(f, header)
		packages.Packages = append(packages.Packages, p)
		lists.Packages = append(lists.Packages, filelist{p.Checksum.Value, p.Name, p.Arch, p.Version, p.Files})
	}
	return packages, lists, nil
}

func describeRPM(f file, header *rpm.Package) primaryPackage {
	built := header.BuildTime().Unix()
	return primaryPackage{
		Type:        "rpm",
		Name:        header.Name(),
		Arch:        header.Architecture(),
		Version:     version{header.Epoch(), header.Version(), header.Release()},
		Checksum:    checksum{Type: "sha256", PkgID: "YES", Value: f.checksum()},
		Summary:     header.Summary(),
		Description: header.Description(),
		Packager:    header.Packager(),
		URL:         header.URL(),
		Time:        times{File: built, Build: built},
		Size:        sizes{Package: len(f.content), Installed: header.Size()},
		Location:    location{f.name},
		License:     header.License(),
		SourceRPM:   header.SourceRPM(),
		Provides:    dependencies(header.Provides()),
		Requires:    dependencies(header.Requires()),
		Recommends:  dependencies(header.Recommends()),
		Files:       fileEntries(header.Files()),
	}
}

func dependencies(all []rpm.Dependency) []dependency {
	comparisons := map[int]string{
		rpm.DepFlagEqual:          "EQ",
		rpm.DepFlagLesser:         "LT",
		rpm.DepFlagLesserOrEqual:  "LE",
		rpm.DepFlagGreater:        "GT",
		rpm.DepFlagGreaterOrEqual: "GE",
	}
	var entries []dependency
	for _, d := range all {
		if strings.HasPrefix(d.Name(), "rpmlib(") {
			// rpm itself provides these capabilities, so dnf could not resolve them.
			continue
		}
		comparison := d.Flags() & (rpm.DepFlagLesser | rpm.DepFlagEqual | rpm.DepFlagGreater)
		entries = append(entries, dependency{d.Name(), comparisons[comparison], version{d.Epoch(), d.Version(), d.Release()}})
	}
	return entries
}

func fileEntries(files []rpm.FileInfo) []fileEntry {
	var entries []fileEntry
	for _, f := range files {
		entry := fileEntry{Path: f.Name()}
		switch {
		case f.IsDir():
			entry.Type = "dir"
		case f.Flags()&rpm.FileFlagGhost != 0:
			entry.Type = "ghost"
		}
		entries = append(entries, entry)
	}
	return entries
}
