// SPDX-License-Identifier: Apache-2.0

package main

import (
	"context"
	"fmt"
	"os/exec"
	"path/filepath"
	"runtime"
	"time"

	"funlab.casa/omen/tools/program"
)

// generatedFiles holds the manual pages, shell completions and schema that are generated for a
// program's packages.
type generatedFiles struct {
	manPage, configManPage, troubleshootingManPage, setupManPage, schema, bash, zsh, fish []byte

	manual []file
	// setup holds the files that omen-setup reads.
	setup []file
}

func (b builder) generateAgentFiles(ctx context.Context) (generated generatedFiles, err error) {
	if generated, err = b.generateFiles(ctx, program.Agent); err != nil {
		return generated, err
	}
	if generated.configManPage, err = b.agentConfigManPage(); err != nil {
		return generated, err
	}
	generated.troubleshootingManPage, err = b.troubleshootingManPage()
	return generated, err
}

func (b builder) generateOperatorFiles(ctx context.Context) (generated generatedFiles, err error) {
	if generated, err = b.generateFiles(ctx, program.Operator); err != nil {
		return generated, err
	}
	if generated.manual, err = b.manualFiles(); err != nil {
		return generated, err
	}
	if generated.setup, err = b.setupFiles(); err != nil {
		return generated, err
	}
	if generated.configManPage, err = b.fleetConfigManPage(); err != nil {
		return generated, err
	}
	if generated.setupManPage, err = b.setupManPage(); err != nil {
		return generated, err
	}
	generated.schema, err = b.runProgram(ctx, program.Operator, "schema")
	return generated, err
}

// generateFiles builds a program for this machine, and runs it to generate its manual page and
// shell completions.
func (b builder) generateFiles(ctx context.Context, name string) (generated generatedFiles, err error) {
	if _, err := program.Build(ctx, b.SourceDir, name, b.Version, runtime.GOARCH, filepath.Join(b.workDir, name)); err != nil {
		return generated, err
	}
	for _, step := range []struct {
		dst  *[]byte
		args []string
	}{
		{&generated.manPage, []string{"manual", "--date", b.Date.Format(time.DateOnly)}},
		{&generated.bash, []string{"completion", "bash"}},
		{&generated.zsh, []string{"completion", "zsh"}},
		{&generated.fish, []string{"completion", "fish"}},
	} {
		if *step.dst, err = b.runProgram(ctx, name, step.args...); err != nil {
			return generated, err
		}
	}
	return generated, nil
}

func (b builder) runProgram(ctx context.Context, name string, args ...string) ([]byte, error) {
	out, err := exec.CommandContext(ctx, filepath.Join(b.workDir, name), args...).Output()
	if err != nil {
		return nil, fmt.Errorf("%s %v: %w", name, args, err)
	}
	return out, nil
}
