// SPDX-License-Identifier: Apache-2.0

package runtimepolicy

import (
	"context"
	"errors"
	"fmt"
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

// The first bytes of package files.
const (
	debMagic = "!<arch>\n"
	rpmMagic = "\xed\xab\xee\xdb"
)

// readSources lists the programs in images, package files and lists of checksums.
func readSources(ctx context.Context, sources []string) (allowlist.List, error) {
	list := allowlist.List{}
	for _, source := range sources {
		if err := addSource(ctx, list, source); err != nil {
			return nil, fmt.Errorf("read %s: %w", source, explainMissingTool(err))
		}
	}
	return list, nil
}

// addSource recognizes a package by its content, whatever its file name is.
func addSource(ctx context.Context, list allowlist.List, source string) error {
	info, err := os.Stat(source)
	if source == "-" && errors.Is(err, fs.ErrNotExist) {
		return addChecksums(list, os.Stdin)
	}
	if err != nil {
		return err
	}
	if info.IsDir() {
		return addImage(ctx, list, source)
	}
	var magic string
	if info.Mode().IsRegular() {
		if magic, err = readMagic(source); err != nil {
			return err
		}
	}
	switch {
	case magic == debMagic:
		return addDeb(ctx, list, source)
	case strings.HasPrefix(magic, rpmMagic):
		return addRPM(ctx, list, source)
	}
	return addChecksumFile(list, source)
}

func readMagic(name string) (string, error) {
	file, err := os.Open(name)
	if err != nil {
		return "", err
	}
	defer file.Close()
	magic, err := io.ReadAll(io.LimitReader(file, 8))
	return string(magic), err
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
	return errhint.Errorf("run this command on the host of Keylime's tenant, and install "+missing.Name+" there", "%s is not in PATH", missing.Name)
}
