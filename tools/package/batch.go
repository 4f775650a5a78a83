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

// checksums begins the name of the file with the packages' checksums.
const checksums = "package-checksums-"

// repoDir is the directory of the apt and dnf repository, below the output directory.
const repoDir = "repo"

// architectures are those of Go; all formats know them by these names.
var architectures = []string{"amd64", "arm64"}

// A batch is all packages of one version, made from a checkout.
type batch struct {
	output.Order
	work string // where files of packages are laid out, while it is made
}

// make writes all packages.
func (b batch) make(ctx context.Context) (err error) {
	old, err := b.files("*") // with signatures
	if err != nil {
		return err
	}
	if err := b.Clear(old, checksums); err != nil {
		return err
	}
	// A build that fails must not leave the previous repository to be published as the new one.
	if err := os.RemoveAll(filepath.Join(b.Out, repoDir)); err != nil {
		return err
	}
	if b.work, err = os.MkdirTemp("", "package-"); err != nil {
		return err
	}
	defer func() { _ = os.RemoveAll(b.work) }()
	agent, err := b.askAgent(ctx)
	if err != nil {
		return err
	}
	operator, err := b.askOperator(ctx)
	if err != nil {
		return err
	}
	for _, arch := range architectures {
		for _, d := range packages(b.Version, agent, operator) {
			if err := b.pack(ctx, arch, d); err != nil {
				return err
			}
		}
	}
	return b.writeIndexes()
}

// writeIndexes writes the checksums and the repository of the packages in the output directory.
func (b batch) writeIndexes() error {
	made, err := b.files("")
	if err != nil {
		return err
	}
	if err := b.WriteChecksums(made, checksums); err != nil {
		return err
	}
	if err := repo.Write(filepath.Join(b.Out, repoDir), made, b.Date, b.Key); err != nil {
		return fmt.Errorf("write the repository: %w", err)
	}
	return nil
}

// pack builds a program for an architecture and writes its packages and its list of
// parts.
func (b batch) pack(ctx context.Context, arch string, d description) error {
	target := filepath.Join(b.work, d.program+"-"+arch)
	p, err := program.Build(ctx, b.Source, d.program, b.Version, arch, target)
	if err != nil {
		return err
	}
	bom, err := p.BOM(b.Date)
	if err == nil {
		err = b.Write(fmt.Sprintf("%s_linux_%s.cdx.json", d.program, arch), bom)
	}
	if err != nil {
		return fmt.Errorf("list the parts of %s: %w", d.program, err)
	}
	licences, err := p.Licences(ctx, b.Source)
	if err != nil {
		return err
	}
	return b.writeFormats(d, arch, target, licences)
}

// writeFormats writes the packages of the program in the file built.
func (b batch) writeFormats(d description, arch, built string, licences []byte) error {
	binary, err := os.ReadFile(built)
	if err != nil {
		return err
	}
	checksum := fmt.Sprintf("%x", sha256.Sum256(binary))
	for _, format := range formats {
		contents, err := b.layOut(built, licences, d, format)
		if err != nil {
			return fmt.Errorf("%s of %s: %w", format.name, d.program, err)
		}
		if err := b.writePackage(d, arch, format, contents, checksum); err != nil {
			return fmt.Errorf("%s of %s: %w", format.name, d.program, err)
		}
	}
	return nil
}

// files are the packages, sorted. The pattern more follows their names.
func (b batch) files(more string) ([]string, error) {
	var all []string
	for _, d := range packages(b.Version, saying{}, saying{}) {
		for _, pattern := range []string{"_*.deb", "-[0-9]*.rpm", "-[0-9]*.pkg.tar.zst", "-[0-9]*-linux-*.tar.gz"} {
			found, err := filepath.Glob(filepath.Join(b.Out, d.program+pattern+more))
			if err != nil {
				return nil, err
			}
			all = append(all, found...)
		}
	}
	slices.Sort(all)
	return all, nil
}
