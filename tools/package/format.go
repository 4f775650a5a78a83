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
	revision   = "1" // of the package, for one version of the program
)

// A format is one kind of package.
type format struct {
	name   string
	like   string // the format whose files and scripts it has
	packer nfpm.Packager
	papers func(b batch, d description, licences []byte) []file // changelog and terms
	kind   func(path string) string                             // of a file, for the format
}

var formats = []format{
	{"deb", "deb", deb.Default, debianPapers, plainKind},
	{"rpm", "rpm", rpm.DefaultRPM, rpmPapers, rpmKind},
	{"arch", "rpm", arch.Default, rpmPapers, plainKind},
	{"tar", "rpm", archive{}, rpmPapers, plainKind},
}

func plainKind(string) string { return files.TypeFile }

// rpmKind marks what an installation may leave out, and terms.
func rpmKind(path string) string {
	switch {
	case strings.HasPrefix(path, "/usr/share/doc/"), strings.HasPrefix(path, "/usr/share/man/"):
		return files.TypeRPMDoc
	case strings.HasPrefix(path, "/usr/share/licenses/"):
		return files.TypeRPMLicense
	}
	return files.TypeFile
}

func (b batch) writePackage(d description, architecture string, f format, contents files.Contents, checksum string) error {
	scripts, err := b.scripts(d, f, checksum)
	if err != nil {
		return err
	}
	info := nfpm.WithDefaults(&nfpm.Info{
		Name: d.program, Arch: architecture, Version: b.Version, Release: revision,
		Section: d.section, Priority: "optional", Maintainer: maintainer, Homepage: homepage,
		Description: d.summary + "\n" + d.text, MTime: b.Date, DisableGlobbing: true,
		Overridables: nfpm.Overridables{
			Contents: contents, Depends: d.depends[f.like], Recommends: d.recommends[f.like],
			Scripts: nfpm.Scripts{PreInstall: scripts["preinst"], PostInstall: scripts["postinst"], PreRemove: scripts["prerm"], PostRemove: scripts["postrm"]},
			RPM: nfpm.RPM{
				Summary: strings.ToUpper(d.summary[:1]) + d.summary[1:], Group: "System Environment/Daemons", BuildHost: "omen", Packager: maintainer,
				Scripts: nfpm.RPMScripts{PostTrans: scripts["posttrans"]},
			},
			ArchLinux: nfpm.ArchLinux{Packager: maintainer, Scripts: nfpm.ArchLinuxScripts{PreUpgrade: scripts["preupgrade"], PostUpgrade: scripts["postupgrade"]}},
		},
	})
	if b.Key != nil {
		info.RPM.Signature.SignFn = b.Key.Sign
	}
	if f.name != "deb" { // Debian has no such field
		info.License = "Apache-2.0"
	}
	if f.name == "arch" {
		info.Version, info.Prerelease, info.Description = pacmanVersion(b.Version), "", d.summary
	}
	var out bytes.Buffer
	if err := f.packer.Package(info, &out); err != nil {
		return err
	}
	name := f.packer.ConventionalFileName(info)
	if err := b.Write(name, out.Bytes()); err != nil || f.name != "arch" {
		return err
	}
	return b.WriteSignature(name, out.Bytes()) // where pacman looks for it
}

// scripts writes the package's scripts and returns their paths by phase. It replaces {version}
// and {sha256} in them with the version and checksum of the packaged binary.
func (b batch) scripts(d description, f format, checksum string) (map[string]string, error) {
	sources, ok := d.scripts[f.name]
	if !ok {
		sources = d.scripts[f.like]
	}
	placeholders := strings.NewReplacer("{version}", b.Version, "{sha256}", checksum)
	all := map[string]string{}
	for when, parts := range sources {
		for _, part := range parts {
			text, err := os.ReadFile(filepath.Join(b.Source, part))
			if err != nil {
				return nil, err
			}
			all[when] += placeholders.Replace(string(text))
		}
	}
	if f.name == "arch" {
		all = forPacman(all)
	}
	for when, text := range all {
		var err error
		if all[when], err = b.lay(d, f, when, []byte(text)); err != nil {
			return nil, err
		}
	}
	return all, nil
}

// debianPapers are what Debian's policy wants (chapters 4.4, 12.5 and 12.7).
func debianPapers(b batch, d description, licences []byte) []file {
	doc := "/usr/share/doc/" + d.program
	version := strings.Replace(strings.TrimPrefix(b.Version, "v"), "-", "~", 1)
	changelog := fmt.Sprintf("%s (%s-%s) unstable; urgency=medium\n\n  * Version %s, see changelog.gz.\n\n -- %s  %s\n",
		d.program, version, revision, b.Version, maintainer, b.Date.Format("Mon, 02 Jan 2006 15:04:05 -0700"))
	papers := []file{
		{path: doc + "/changelog.Debian.gz", content: []byte(changelog), packed: true},
		{path: doc + "/changelog.gz", from: "CHANGELOG.md", packed: true},
		{path: doc + "/copyright", from: "dist/deb/copyright"},
		{path: doc + "/THIRD_PARTY_LICENSES.gz", content: licences, packed: true},
	}
	if d.override != "" {
		papers = append(papers, file{path: "/usr/share/lintian/overrides/" + d.program, from: d.override})
	}
	return papers
}

func rpmPapers(_ batch, d description, licences []byte) []file {
	terms := "/usr/share/licenses/" + d.program
	return []file{
		{path: terms + "/LICENSE", from: "LICENSE"},
		{path: terms + "/THIRD_PARTY_LICENSES", content: licences},
		{path: "/usr/share/doc/" + d.program + "/CHANGELOG.md", from: "CHANGELOG.md"},
	}
}
