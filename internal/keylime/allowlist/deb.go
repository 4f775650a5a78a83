// SPDX-License-Identifier: Apache-2.0

package allowlist

import (
	"archive/tar"
	"cmp"
	"context"
	"errors"
	"io"
	"os"
	"os/exec"
	"path"
	"strings"

	"funlab.casa/omen/internal/util/safefs"
	"funlab.casa/omen/internal/util/sysquery"
)

// maxControlSize limits a package's control file, and the part of a maintainer script that is searched for copies.
const maxControlSize = 4 << 20

// Deb describes a .deb file.
type Deb struct {
	Name, Architecture, Version string // a variant, such as amd64v3, takes the place of the architecture

	Programs List // including the maintainer scripts, and the copies that those scripts make

	installedName string // as in the names of its maintainer scripts
	copyCommands  []copyCommand
}

// ReadDeb lists the programs of a .deb file. It needs dpkg-deb, and extracts nothing.
func ReadDeb(ctx context.Context, file string, layout Layout) (Deb, error) {
	deb := Deb{Programs: List{}}
	if err := streamArchive(ctx, file, "--ctrl-tarfile", deb.readControlArchive); err != nil {
		return Deb{}, err
	}
	if err := streamArchive(ctx, file, "--ctrl-tarfile", deb.addMaintainerScripts); err != nil {
		return Deb{}, err
	}
	place := func(name string, _ *tar.Header) ([]string, error) { return layout.Paths(name), nil }
	readFiles := func(archive io.Reader) error { return deb.Programs.AddTar(archive, place) }
	if err := streamArchive(ctx, file, "--fsys-tarfile", readFiles); err != nil {
		return Deb{}, err
	}
	deb.Programs.addCopies(deb.copyCommands, layout)
	return deb, nil
}

// streamArchive passes one of the two tar archives of a .deb file to read. dpkg-deb gets no file name, because
// it would take some names for options.
func streamArchive(ctx context.Context, name, option string, read func(io.Reader) error) error {
	file, err := os.Open(name)
	if err != nil {
		return err
	}
	defer file.Close()
	command := exec.CommandContext(ctx, "dpkg-deb", option, "/dev/stdin")
	command.Stdin = file
	return sysquery.Stream(command, read)
}

// readControlArchive identifies the package, and finds the copies that its maintainer scripts make.
func (d *Deb) readControlArchive(archive io.Reader) error {
	var fields map[string]string
	err := walkTar(archive, func(name string, _ *tar.Header, content io.Reader) error {
		switch name {
		case "/control":
			text, err := safefs.ReadAll(content, maxControlSize)
			fields = parseControl(string(text))
			return err
		case "/preinst", "/postinst", "/prerm", "/postrm":
			text, err := io.ReadAll(io.LimitReader(content, maxControlSize)) // the rest of a longer script is a payload
			d.copyCommands = append(d.copyCommands, findCopyCommands(string(text))...)
			return err
		}
		return nil
	})
	if err != nil {
		return err
	}
	d.Name = strings.ToLower(fields["package"])
	d.Architecture = cmp.Or(fields["architecture-variant"], fields["architecture"])
	d.Version = InstalledVersion(fields["version"])
	if d.Name == "" || d.Architecture == "" {
		return errors.New("the package has no name or no architecture")
	}
	d.installedName = d.Name
	if strings.EqualFold(fields["multi-arch"], "same") {
		d.installedName += ":" + fields["architecture"]
	}
	return nil
}

// addMaintainerScripts needs the package's name, and so a pass of its own: the control file may come last.
func (d *Deb) addMaintainerScripts(archive io.Reader) error {
	return d.Programs.AddTar(archive, func(name string, _ *tar.Header) ([]string, error) {
		script := path.Base(name)
		if script == "control" {
			return nil, nil
		}
		return []string{newScriptsDir + script, scriptsDir + d.installedName + "." + script}, nil
	})
}

// parseControl returns the first line of each field of a control file, by the field's name in lower case.
func parseControl(text string) map[string]string {
	fields := map[string]string{}
	for line := range strings.Lines(text) {
		name, value, isField := strings.Cut(line, ":")
		isContinuation := line[0] == ' ' || line[0] == '\t'
		if isField && !isContinuation {
			fields[strings.ToLower(strings.TrimSpace(name))] = strings.TrimSpace(value)
		}
	}
	return fields
}

// InstalledVersion returns a version as dpkg lists it, which is without a needless epoch of zero.
func InstalledVersion(version string) string {
	if rest, ok := strings.CutPrefix(version, "0:"); ok && !strings.Contains(rest, ":") {
		return rest
	}
	return version
}
