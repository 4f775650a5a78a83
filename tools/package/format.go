// SPDX-License-Identifier: Apache-2.0

package main

import (
	"bytes"
	"fmt"
	"os"
	"path/filepath"
	"strings"

	"github.com/goreleaser/nfpm/v2"
	"github.com/goreleaser/nfpm/v2/arch"
	"github.com/goreleaser/nfpm/v2/deb"
	"github.com/goreleaser/nfpm/v2/files"
	"github.com/goreleaser/nfpm/v2/rpm"
)

const (
	maintainer = "Omen maintainers <omen@funlab.casa>"
	homepage   = "https://funlab.casa/omen"
	revision   = "1" // package revision, appended to the program's version
)

// A format is a package format, such as deb or rpm.
type format struct {
	name       string
	baseFormat string // name of the format whose files and scripts are reused
	packager   nfpm.Packager
	docs       func(b builder, spec packageSpec, licenses []byte) []file // returns the changelog and license files
	fileType   func(path string) string                                  // returns the nfpm content type of a file
}

var formats = []format{
	{"deb", "deb", deb.Default, debianDocs, regularFileType},
	{"rpm", "rpm", rpm.DefaultRPM, rpmDocs, rpmFileType},
	{"arch", "rpm", arch.Default, rpmDocs, regularFileType},
	{"tar", "rpm", archive{}, rpmDocs, regularFileType},
}

func regularFileType(string) string { return files.TypeFile }

// rpmFileType marks documentation, which an installation may exclude, and license files.
func rpmFileType(path string) string {
	switch {
	case strings.HasPrefix(path, "/usr/share/doc/"), strings.HasPrefix(path, "/usr/share/man/"):
		return files.TypeRPMDoc
	case strings.HasPrefix(path, "/usr/share/licenses/"):
		return files.TypeRPMLicense
	}
	return files.TypeFile
}

func (b builder) writePackage(spec packageSpec, architecture string, f format, contents files.Contents, checksum string) error {
	scripts, err := b.writeScripts(spec, f, checksum)
	if err != nil {
		return err
	}
	info := nfpm.WithDefaults(&nfpm.Info{
		Name: spec.program, Arch: architecture, Version: b.Version, Release: revision,
		Section: spec.section, Priority: "optional", Maintainer: maintainer, Homepage: homepage,
		Description: spec.summary + "\n" + spec.description, MTime: b.Date, DisableGlobbing: true,
		Contents: contents, Depends: spec.depends[f.baseFormat], Recommends: spec.recommends[f.baseFormat],
		Scripts: nfpm.Scripts{PreInstall: scripts["preinst"], PostInstall: scripts["postinst"], PreRemove: scripts["prerm"], PostRemove: scripts["postrm"]},
		RPM: nfpm.RPM{
			Summary: strings.ToUpper(spec.summary[:1]) + spec.summary[1:], Group: "System Environment/Daemons", BuildHost: "omen", Packager: maintainer,
			Scripts: nfpm.RPMScripts{PostTrans: scripts["posttrans"]},
		},
		ArchLinux: nfpm.ArchLinux{Packager: maintainer, Scripts: nfpm.ArchLinuxScripts{PreUpgrade: scripts["preupgrade"], PostUpgrade: scripts["postupgrade"]}},
	})
	if b.Key != nil {
		info.RPM.Signature.SignFn = b.Key.Sign
	}
	// Debian's control file has no License field.
	if f.name != "deb" {
		info.License = "Apache-2.0"
	}
	if f.name == "arch" {
		info.Version = pacmanVersion(b.Version)
		info.Prerelease = ""
		info.Description = spec.summary
	}
	var out bytes.Buffer
	if err := f.packager.Package(info, &out); err != nil {
		return err
	}
	name := f.packager.ConventionalFileName(info)
	if err := b.Write(name, out.Bytes()); err != nil {
		return err
	}
	if f.name != "arch" {
		return nil
	}
	// pacman expects a detached signature next to the package.
	return b.WriteSignature(name, out.Bytes())
}

// writeScripts writes the package's scripts and returns their paths by phase. It replaces {version}
// and {sha256} in them with the version and checksum of the packaged binary.
func (b builder) writeScripts(spec packageSpec, f format, checksum string) (map[string]string, error) {
	sources, ok := spec.scripts[f.name]
	if !ok {
		sources = spec.scripts[f.baseFormat]
	}
	placeholders := strings.NewReplacer("{version}", b.Version, "{sha256}", checksum)
	scripts := map[string]string{}
	for phase, sourceFiles := range sources {
		for _, sourceFile := range sourceFiles {
			text, err := os.ReadFile(filepath.Join(b.SourceDir, sourceFile))
			if err != nil {
				return nil, err
			}
			scripts[phase] += placeholders.Replace(string(text))
		}
	}
	if f.name == "arch" {
		scripts = pacmanFunctions(scripts)
	}
	for phase, text := range scripts {
		var err error
		if scripts[phase], err = b.writeStaged(spec, f, phase, []byte(text)); err != nil {
			return nil, err
		}
	}
	return scripts, nil
}

// debianDocs returns the changelog and copyright files that the Debian Policy Manual requires
// (sections 4.4, 12.5 and 12.7).
func debianDocs(b builder, spec packageSpec, licenses []byte) []file {
	docDir := "/usr/share/doc/" + spec.program
	version := strings.Replace(strings.TrimPrefix(b.Version, "v"), "-", "~", 1)
	changelog := fmt.Sprintf("%s (%s-%s) unstable; urgency=medium\n\n  * Version %s, see changelog.gz.\n\n -- %s  %s\n",
		spec.program, version, revision, b.Version, maintainer, b.Date.Format("Mon, 02 Jan 2006 15:04:05 -0700"))
	docs := []file{
		{path: docDir + "/changelog.Debian.gz", content: []byte(changelog), compress: true},
		{path: docDir + "/changelog.gz", source: "CHANGELOG.md", compress: true},
		{path: docDir + "/copyright", source: "dist/deb/copyright"},
		{path: docDir + "/THIRD_PARTY_LICENSES.gz", content: licenses, compress: true},
	}
	if spec.lintianOverrides != "" {
		docs = append(docs, file{path: "/usr/share/lintian/overrides/" + spec.program, source: spec.lintianOverrides})
	}
	return docs
}

func rpmDocs(_ builder, spec packageSpec, licenses []byte) []file {
	licenseDir := "/usr/share/licenses/" + spec.program
	return []file{
		{path: licenseDir + "/LICENSE", source: "LICENSE"},
		{path: licenseDir + "/THIRD_PARTY_LICENSES", content: licenses},
		{path: "/usr/share/doc/" + spec.program + "/CHANGELOG.md", source: "CHANGELOG.md"},
	}
}
