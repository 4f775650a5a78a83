// SPDX-License-Identifier: Apache-2.0

package program

import (
	"bytes"
	"context"
	"debug/buildinfo"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
)

// The names of the programs that are shipped.
const (
	Agent    = "omen-agent"
	Operator = "omen"
	Plugin   = "openbao-plugin-auth-tpm"
)

// versionSymbols maps each program to the variable that the linker sets to its version.
var versionSymbols = map[string]string{Agent: "main.version", Operator: "main.version", Plugin: "funlab.casa/omen/plugin.Version"}

// license is the SPDX identifier of the license of all programs.
const license = "Apache-2.0"

// A Program is one of Omen's programs, compiled for Linux.
type Program struct {
	Name, Version string
	Arch          string // GOARCH value
	Content       []byte
	Info          *buildinfo.BuildInfo // Go version and linked modules
}

// Build compiles the named program from the tree at source into the file target. The binary is
// static and contains no local paths. It has no VCS information either, because a build from a
// source archive could not reproduce that.
func Build(ctx context.Context, source, name, version, arch, target string) (Program, error) {
	p := Program{Name: name, Version: version, Arch: arch}
	target, err := filepath.Abs(target)
	if err != nil {
		return p, err
	}
	build := exec.CommandContext(ctx, "go", "build", "-trimpath", "-buildvcs=false",
		"-ldflags", "-s -w -X "+versionSymbols[name]+"="+version, "-o", target, "./cmd/"+name)
	build.Dir = source
	build.Env = append(os.Environ(), buildEnv(arch)...)
	if out, err := build.CombinedOutput(); err != nil {
		return p, fmt.Errorf("go build: %w\n%s", err, out)
	}
	if p.Content, err = os.ReadFile(target); err != nil {
		return p, err
	}
	p.Info, err = buildinfo.Read(bytes.NewReader(p.Content))
	return p, err
}

// buildEnv pins the environment variables that affect the compiler's output, overriding any local
// settings.
func buildEnv(arch string) []string {
	return []string{
		"GOOS=linux", "GOARCH=" + arch, "CGO_ENABLED=0",
		"GOAMD64=v1", "GOARM64=v8.0", "GOEXPERIMENT=", "GOFIPS140=off",
		"GOFLAGS=-mod=readonly", "GOWORK=off",
	}
}
