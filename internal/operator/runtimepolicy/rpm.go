// SPDX-License-Identifier: Apache-2.0

package runtimepolicy

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path"
	"regexp"
	"strings"

	"funlab.casa/omen/internal/keylime/allowlist"
	"funlab.casa/omen/internal/util/safefs"
	"funlab.casa/omen/internal/util/sysquery"
)

// rpmQuery prints the digest algorithm, and then one line for each file. Quoting the names makes a
// line break in a name detectable.
const rpmQuery = `%{FILEDIGESTALGO}\n[%{FILEMODES:perms} %{FILEDIGESTS} %{FILENAMES:shescape}\n]`

// rpmSHA256 is OpenPGP's number for SHA-256, which rpm uses.
const rpmSHA256 = "8"

var (
	rpmFilePattern = regexp.MustCompile(`^(\S{10}) ([0-9a-f]*) '(/(?:[^']|'\\'')*)'\n$`)
	// libraryPattern matches the names of code that needs no execute permission.
	libraryPattern = regexp.MustCompile(`\.(so|ko|node)(\.|$)`)
)

// addRPM allows the programs of an .rpm file, with the digests from its header. IMA does not
// measure scriptlets, because rpm passes them to an interpreter.
func addRPM(ctx context.Context, list allowlist.List, file string) error {
	content, err := os.Open(file)
	if err != nil {
		return err
	}
	defer content.Close()
	// rpm never sees the file's name, because it would run a %(command) in that name.
	command := exec.CommandContext(ctx, "rpm", "--query", "--package", "--nosignature", "--nomanifest", "--queryformat", rpmQuery, "/dev/stdin")
	command.Stdin = content
	var listing []byte
	err = sysquery.Stream(command, func(output io.Reader) (err error) {
		listing, err = safefs.ReadAll(output, maxInputSize)
		return err
	})
	if err != nil {
		return err
	}
	return addRPMListing(list, string(listing))
}

// addRPMListing parses the output of rpmQuery.
func addRPMListing(list allowlist.List, listing string) error {
	algorithm, files, _ := strings.Cut(listing, "\n")
	for line := range strings.Lines(files) {
		fields := rpmFilePattern.FindStringSubmatch(line)
		if fields == nil {
			return fmt.Errorf("not a file of a binary package: %.200q", line)
		}
		mode, digest := fields[1], fields[2]
		name := strings.ReplaceAll(fields[3], `'\''`, "'")
		isProgram := strings.ContainsAny(mode[1:], "xs") || libraryPattern.MatchString(path.Base(name)) || allowlist.IsKernel(name)
		if mode[0] != '-' || digest == "" || !isProgram { // a ghost file has no digest
			continue
		}
		if algorithm != rpmSHA256 || len(digest) != 64 {
			return errors.New("the package's file digests are not SHA-256")
		}
		paths := allowlist.AnyUsr.Paths(name)
		// Fedora 42 and later also link /usr/sbin to /usr/bin.
		if rest, ok := strings.CutPrefix(paths[len(paths)-1], "/usr/sbin/"); ok {
			paths = append(paths, "/usr/bin/"+rest)
		}
		if err := list.Add(digest, paths...); err != nil {
			return err
		}
	}
	return nil
}
