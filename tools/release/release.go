// SPDX-License-Identifier: Apache-2.0

package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"

	v1 "github.com/google/go-containerregistry/pkg/v1"

	"funlab.casa/omen/tools/output"
	"funlab.casa/omen/tools/program"
)

// pluginName is the name of the released program, and the prefix of the names of its files.
const pluginName = program.Plugin

// platforms returns the platforms that the plugin is built for. OpenBao requests the exact variant
// of its CPU from a registry, which is v8 on arm64, and finds no image unless the index lists that
// variant.
func platforms() []v1.Platform {
	return []v1.Platform{
		{OS: "linux", Architecture: "amd64"},
		{OS: "linux", Architecture: "arm64", Variant: "v8"},
	}
}

// A binary is the plugin for one platform.
type binary struct {
	program.Program
	platform v1.Platform
	name     string // name of the released file
}

func (r release) build(ctx context.Context, platform v1.Platform) (b binary, err error) {
	b = binary{platform: platform, name: fmt.Sprintf("%s_%s_%s", pluginName, platform.OS, platform.Architecture)}
	b.Program, err = program.Build(ctx, r.SourceDir, pluginName, r.Version, platform.Architecture, filepath.Join(r.OutDir, b.name))
	return b, err
}

// checksumPrefix starts the name of the checksum file.
const checksumPrefix = "checksums-"

// A release builds the files of one plugin version from a source tree.
type release struct{ output.Options }

// buildAll removes the output of earlier runs and writes all release files.
func (r release) buildAll(ctx context.Context) error {
	old, err := r.outputFiles()
	if err != nil {
		return err
	}
	if err := r.Clear(old, checksumPrefix); err != nil {
		return err
	}
	var binaries []binary
	for _, platform := range platforms() {
		b, err := r.build(ctx, platform)
		if err != nil {
			return fmt.Errorf("build for %s: %w", platform, err)
		}
		if err := r.writeArchive(ctx, b); err != nil {
			return fmt.Errorf("archive %s: %w", b.name, err)
		}
		bom, err := b.BOM(r.Date)
		if err == nil {
			err = r.Write(b.name+".cdx.json", bom)
		}
		if err != nil {
			return fmt.Errorf("list the parts of %s: %w", b.name, err)
		}
		binaries = append(binaries, b)
	}
	if err := r.writeImage(binaries); err != nil {
		return fmt.Errorf("make the image: %w", err)
	}
	paths, err := r.outputFiles()
	if err != nil {
		return err
	}
	return r.WriteChecksums(paths, checksumPrefix)
}

// outputFiles returns the sorted paths of the release files in the output directory, excluding the
// checksum file.
func (r release) outputFiles() ([]string, error) {
	files, err := filepath.Glob(filepath.Join(r.OutDir, pluginName+"_linux_*"))
	if err != nil {
		return nil, err
	}
	image := filepath.Join(r.OutDir, pluginName+imageSuffix)
	_, err = os.Stat(image)
	if errors.Is(err, os.ErrNotExist) {
		return files, nil
	}
	return append(files, image), err
}
