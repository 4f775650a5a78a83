// SPDX-License-Identifier: Apache-2.0

package allowlist

import (
	"archive/tar"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path"
	"strings"

	"funlab.casa/omen/internal/util/safefs"
	"funlab.casa/omen/internal/util/sysquery"
)

// maxControlSize limits a package's control file.
const maxControlSize = 4 << 20

// Deb describes a .deb file.
type Deb struct {
	Name, Architecture, Version string

	Programs List // including the maintainer scripts
}

// ReadDeb lists the programs of a .deb file. It needs dpkg-deb, and extracts nothing.
func ReadDeb(ctx context.Context, file string, layout Layout) (Deb, error) {
	deb := Deb{Programs: List{}}
	if err := streamArchive(ctx, file, "--ctrl-tarfile", deb.readControlArchive); err != nil {
		return Deb{}, err
	}
	readFiles := func(archive io.Reader) error { return deb.Programs.addTar(archive, layout.Paths, nil) }
	if err := streamArchive(ctx, file, "--fsys-tarfile", readFiles); err != nil {
		return Deb{}, err
	}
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

// readControlArchive identifies the package, and allows its maintainer scripts.
func (d *Deb) readControlArchive(archive io.Reader) error {
	var fields map[string]string
	readControl := func(content io.Reader) error {
		text, err := safefs.ReadAll(content, maxControlSize)
		fields = parseControl(string(text))
		return err
	}
	scripts := List{} // by base name, because the control file may come last
	baseName := func(name string) []string { return []string{path.Base(name)} }
	if err := scripts.addTar(archive, baseName, readControl); err != nil {
		return err
	}
	d.Name = strings.ToLower(fields["package"])
	d.Architecture = fields["architecture"]
	d.Version = InstalledVersion(fields["version"])
	if d.Name == "" || d.Architecture == "" {
		return errors.New("the package has no name or no architecture")
	}
	installedName := d.Name
	if strings.EqualFold(fields["multi-arch"], "same") {
		installedName += ":" + d.Architecture
	}
	for script := range scripts {
		if err := d.Programs.Add(script.Digest, newScriptsDir+script.Path, scriptsDir+installedName+"."+script.Path); err != nil {
			return err
		}
	}
	return nil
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

// addTar allows the programs in a tar archive. paths maps a member's name to its paths on a host. If
// readControl is set, it receives the member "control" instead.
func (l List) addTar(r io.Reader, paths func(string) []string, readControl func(io.Reader) error) error {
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
		name := path.Clean("/" + header.Name)
		var digest string
		switch {
		case name == "/control" && readControl != nil:
			err = readControl(archive)
		case header.Typeflag == tar.TypeReg:
			digest, err = HashProgram(name, header.FileInfo().Mode(), archive)
		case header.Typeflag == tar.TypeLink:
			digest = digests[path.Clean("/"+header.Linkname)]
		}
		if digest != "" {
			digests[name] = digest
			err = l.Add(digest, paths(name)...)
		}
		if err != nil {
			return fmt.Errorf("%.300q: %w", header.Name, err)
		}
	}
}
