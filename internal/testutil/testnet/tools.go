// SPDX-License-Identifier: Apache-2.0

package testnet

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"

	"funlab.casa/omen/internal/testutil/testenv"
)

// Tools holds the locations of the programs that the test network runs.
type Tools struct {
	Module string // root directory of this module
	Bin    string // output directory of "make build"
	Venv   string // Keylime's Python environment, with symlinks resolved
}

const omenAgentPath = "/usr/bin/omen-agent"

// programPaths maps the name of a binary in [Tools.Bin] to its path on a host.
var programPaths = map[string]string{
	"omen-agent":         omenAgentPath,
	"fake-keylime-agent": "/usr/bin/keylime_agent",
}

// PluginName is the file name of the auth plugin's binary.
const PluginName = "openbao-plugin-auth-tpm"

// binEnv is the environment variable that overrides [Tools.Bin], for binaries that were built with
// other flags.
const binEnv = "OMEN_BIN"

// Setup is the prerequisite of tests that use [Tools].
func Setup() testenv.Prerequisite {
	return testenv.Prerequisite{Name: "the programs that make setup installs", Check: func() error {
		_, err := FindTools()
		return err
	}}
}

// FindTools locates the module and the output of "make setup" and "make build". It searches for the
// module above the running executable, and then above the working directory. $OMEN_BIN overrides
// the directory of the binaries.
func FindTools() (Tools, error) {
	module, err := FindModule()
	if err != nil {
		return Tools{}, err
	}
	venv, err := filepath.EvalSymlinks(filepath.Join(module, ".cache", "venv"))
	if err != nil {
		return Tools{}, fmt.Errorf("find Keylime: %w: run make setup", err)
	}
	bin := filepath.Join(module, "bin")
	if fromEnv := os.Getenv(binEnv); fromEnv != "" {
		bin = fromEnv
	}
	return Tools{Module: module, Bin: bin, Venv: venv}, nil
}

// FindModule returns the root directory of the module, which is above the running program or above
// the working directory.
func FindModule() (string, error) {
	program, err := os.Executable()
	if err != nil {
		return "", err
	}
	workDir, err := os.Getwd()
	if err != nil {
		return "", err
	}
	for _, start := range []string{filepath.Dir(program), workDir} {
		for dir := start; ; dir = filepath.Dir(dir) {
			text, err := os.ReadFile(filepath.Join(dir, "go.mod"))
			if err == nil && strings.HasPrefix(string(text), "module funlab.casa/omen\n") {
				return dir, nil
			}
			if dir == filepath.Dir(dir) {
				break
			}
		}
	}
	return "", errors.New("find the module funlab.casa/omen: not above this program nor above the working directory")
}

// Program returns the path of one of the module's binaries. If the binary is missing, the error
// explains how to build it.
func (t Tools) Program(name string) (string, error) {
	path := filepath.Join(t.Bin, name)
	if _, err := os.Stat(path); err != nil {
		return "", fmt.Errorf("find %s: %w: run make build", name, err)
	}
	return path, nil
}

// Version returns the version of the programs in Bin. It runs omen-agent, because the plugin
// reports its version only to OpenBao.
func (t Tools) Version(ctx context.Context) (string, error) {
	agent, err := t.Program("omen-agent")
	if err != nil {
		return "", err
	}
	output, err := exec.CommandContext(ctx, agent, "version").Output()
	if err != nil {
		return "", fmt.Errorf("%s version: %w", agent, err)
	}
	return strings.TrimSpace(strings.TrimPrefix(string(output), "omen-agent ")), nil
}

// Bao returns the path of the OpenBao binary that "make setup" provided, which is either the
// default or the binary given in $BAO. $OMEN_BAO overrides it.
func (t Tools) Bao() (string, error) {
	if fromEnv := os.Getenv("OMEN_BAO"); fromEnv != "" {
		return filepath.Abs(fromEnv)
	}
	path, err := filepath.EvalSymlinks(filepath.Join(t.Module, ".cache", "bao"))
	if err != nil {
		return "", fmt.Errorf("find OpenBao: %w: run make setup", err)
	}
	return path, nil
}

// Promtool returns the path of promtool, the Prometheus validator for rules and metrics.
func (t Tools) Promtool() (string, error) {
	path, err := filepath.EvalSymlinks(filepath.Join(t.Module, ".cache", "promtool"))
	if err != nil {
		return "", fmt.Errorf("find promtool: %w: run make setup", err)
	}
	return path, nil
}

// installPrograms installs the module's binaries, OpenBao and Keylime in the host's /usr/bin, as
// their packages would.
func (h *Host) installPrograms(ctx context.Context, tools Tools) error {
	for name, target := range programPaths {
		source, err := tools.Program(name)
		if err != nil {
			return err
		}
		if _, err := h.MustRun(ctx, "install", "-m", "0755", source, target); err != nil {
			return err
		}
	}
	bao, err := tools.Bao()
	if err != nil {
		return err
	}
	links := map[string]string{"bao": bao}
	for _, name := range []string{"keylime_verifier", "keylime_registrar", "keylime_tenant", "keylime-policy"} {
		links[name] = filepath.Join(tools.Venv, "bin", name)
	}
	for name, source := range links {
		if _, err := h.MustRun(ctx, "ln", "-sfn", source, "/usr/bin/"+name); err != nil {
			return err
		}
	}
	return nil
}
