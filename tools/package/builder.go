// SPDX-License-Identifier: Apache-2.0

package main

import (
	"context"
	"crypto/sha256"
	"fmt"
	"os"
	"path/filepath"
	"slices"

	"funlab.casa/omen/tools/output"
	"funlab.casa/omen/tools/program"
	"funlab.casa/omen/tools/repo"
)

// checksumPrefix starts the file name of the packages' checksum list.
const checksumPrefix = "package-checksums-"

// repoDir is the directory of the apt and dnf repository, below the output directory.
const repoDir = "repo"

// architectures lists the GOARCH values to build for. nfpm accepts these names for all formats.
var architectures = []string{"amd64", "arm64"}

// A builder builds all packages of one version from a source tree.
type builder struct {
	output.Options
	workDir string // temporary directory in which package contents are staged
}

// buildAll removes the output of earlier runs, and writes all packages, their checksums and the
// repository.
func (b builder) buildAll(ctx context.Context) (err error) {
	old, err := b.packageFiles("*") // the suffix "*" also matches signature files
	if err != nil {
		return err
	}
	if err := b.Clear(old, checksumPrefix); err != nil {
		return err
	}
	// Remove the old repository first, so that a failed build cannot leave it to be published as
	// the new one.
	if err := os.RemoveAll(filepath.Join(b.OutDir, repoDir)); err != nil {
		return err
	}
	if b.workDir, err = os.MkdirTemp("", "package-"); err != nil {
		return err
	}
	defer func() { _ = os.RemoveAll(b.workDir) }()
	agent, err := b.generateAgentFiles(ctx)
	if err != nil {
		return err
	}
	operator, err := b.generateOperatorFiles(ctx)
	if err != nil {
		return err
	}
	for _, arch := range architectures {
		for _, spec := range packageSpecs(b.Version, agent, operator) {
			if err := b.buildProgram(ctx, arch, spec); err != nil {
				return err
			}
		}
	}
	return b.writeIndexes()
}

// writeIndexes writes the checksums and the repository of the packages in the output directory.
func (b builder) writeIndexes() error {
	paths, err := b.packageFiles("")
	if err != nil {
		return err
	}
	if err := b.WriteChecksums(paths, checksumPrefix); err != nil {
		return err
	}
	if err := repo.Write(filepath.Join(b.OutDir, repoDir), paths, b.Date, b.Key); err != nil {
		return fmt.Errorf("write the repository: %w", err)
	}
	return nil
}

// buildProgram compiles a program for one architecture, and writes its packages and its SBOM.
func (b builder) buildProgram(ctx context.Context, arch string, spec packageSpec) error {
	target := filepath.Join(b.workDir, spec.program+"-"+arch)
	p, err := program.Build(ctx, b.SourceDir, spec.program, b.Version, arch, target)
	if err != nil {
		return err
	}
	bom, err := p.BOM(b.Date)
	if err == nil {
		err = b.Write(fmt.Sprintf("%s_linux_%s.cdx.json", spec.program, arch), bom)
	}
	if err != nil {
		return fmt.Errorf("list the parts of %s: %w", spec.program, err)
	}
	licenses, err := p.Licenses(ctx, b.SourceDir)
	if err != nil {
		return err
	}
	return b.writeFormats(spec, arch, target, licenses)
}

// writeFormats packages the binary at binaryPath in every format.
func (b builder) writeFormats(spec packageSpec, arch, binaryPath string, licenses []byte) error {
	binary, err := os.ReadFile(binaryPath)
	if err != nil {
		return err
	}
	checksum := fmt.Sprintf("%x", sha256.Sum256(binary))
	for _, format := range formats {
		contents, err := b.stageContents(binaryPath, licenses, spec, format)
		if err != nil {
			return fmt.Errorf("%s of %s: %w", format.name, spec.program, err)
		}
		if err := b.writePackage(spec, arch, format, contents, checksum); err != nil {
			return fmt.Errorf("%s of %s: %w", format.name, spec.program, err)
		}
	}
	return nil
}

// packageFiles returns the sorted paths of the packages in the output directory. suffix is appended
// to each glob pattern.
func (b builder) packageFiles(suffix string) ([]string, error) {
	var all []string
	for _, spec := range packageSpecs(b.Version, generatedFiles{}, generatedFiles{}) {
		for _, pattern := range []string{"_*.deb", "-[0-9]*.rpm", "-[0-9]*.pkg.tar.zst", "-[0-9]*-linux-*.tar.gz"} {
			matches, err := filepath.Glob(filepath.Join(b.OutDir, spec.program+pattern+suffix))
			if err != nil {
				return nil, err
			}
			all = append(all, matches...)
		}
	}
	slices.Sort(all)
	return all, nil
}
