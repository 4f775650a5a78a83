// SPDX-License-Identifier: Apache-2.0

package runtimepolicy

import (
	"bufio"
	"context"
	"errors"
	"io"
	"io/fs"
	"maps"
	"os"
	"os/exec"
	"strings"

	"funlab.casa/omen/internal/keylime/allowlist"
	"funlab.casa/omen/internal/util/errhint"
)

// maxInputSize exceeds the largest policy that a verifier accepts by default.
const maxInputSize = 128 << 20

// The first bytes of package files. A static library starts with arMagic too.
const (
	arMagic            = "!<arch>\n"
	debianPackageMagic = arMagic + "debian-binary"
	rpmMagic           = "\xed\xab\xee\xdb"
)

// A source is what one argument of "omen runtime-policy" allows.
type source struct {
	kind     sourceKind
	programs allowlist.List
}

type sourceKind int

const (
	packageSource sourceKind = iota
	checksumsSource
	imageSource     // a directory with a root file system
	directorySource // any other directory
	archiveSource
)

// toolExcludes returns none for an operator's own files, which may be those of a container or come from a host.
func (s source) toolExcludes() []string {
	if s.kind == directorySource || s.kind == archiveSource {
		return nil
	}
	return s.programs.ToolExcludes()
}

// readSource recognizes a source by its content, whatever its file name is.
func readSource(ctx context.Context, name string, at place) (source, error) {
	info, err := os.Stat(name)
	if name == "-" && errors.Is(err, fs.ErrNotExist) {
		return readStream(ctx, os.Stdin, "", at)
	}
	if err != nil {
		return source{}, err
	}
	if info.IsDir() {
		return readDirectory(ctx, name, at)
	}
	file, err := os.Open(name)
	if err != nil {
		return source{}, err
	}
	defer file.Close()
	if !info.Mode().IsRegular() {
		name = ""
	}
	return readStream(ctx, file, name, at)
}

// readStream reads a pipe, or the regular file with the given name.
func readStream(ctx context.Context, r io.Reader, file string, at place) (source, error) {
	input := bufio.NewReaderSize(r, 64<<10)
	peeked, err := input.Peek(tarBlockSize)
	if err != nil && !errors.Is(err, io.EOF) {
		return source{}, err
	}
	head := string(peeked)
	programs := allowlist.List{}
	switch {
	case head == "":
		return source{}, errhint.Errorf("if a command has written it, that command has failed", "it is empty")
	case isArchive(head):
		return readArchive(ctx, input, head, at)
	case at != "": // a host at the other end of a pipe could send a list with any path
		return source{}, errhint.Errorf("with --at, pass only directories and tar archives. For a single file, pass its directory", "it is neither a directory nor a tar archive")
	case file != "" && strings.HasPrefix(head, arMagic):
		return source{packageSource, programs}, addDeb(ctx, programs, file)
	case file != "" && strings.HasPrefix(head, rpmMagic):
		return source{packageSource, programs}, addRPM(ctx, programs, file)
	}
	return source{checksumsSource, programs}, addChecksums(programs, input)
}

// addDeb allows the programs of a .deb file, and adds its marker. Any host may use a named policy, also one
// without a merged /usr.
func addDeb(ctx context.Context, list allowlist.List, file string) error {
	deb, err := allowlist.ReadDeb(ctx, file, allowlist.AnyUsr)
	if err != nil {
		return err
	}
	digest, err := allowlist.HashFile(file)
	if err != nil {
		return err
	}
	maps.Copy(list, deb.Programs)
	return list.Add(digest, allowlist.Marker(deb.Name, deb.Architecture, deb.Version))
}

func explainMissingTool(err error) error {
	missing, ok := errors.AsType[*exec.Error](err)
	if !ok || !errors.Is(err, exec.ErrNotFound) {
		return err
	}
	return errhint.Errorf("install "+missing.Name+" on this machine", "%s is not in PATH", missing.Name)
}
