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
)

// Tools is where the programs are that a world runs.
type Tools struct {
	Module string // the root of this module
	Bin    string // what `make build` makes
	Venv   string // what `make setup` makes; links resolved
}

const omenAgentPath = "/usr/bin/omen-agent"

// The programPaths of the module, as they are called in Bin and on a host.
var programPaths = map[string]string{
	"omen-agent":         omenAgentPath,
	"fake-keylime-agent": "/usr/bin/keylime_agent",
}

// PluginName is the auth plugin's binary.
const PluginName = "openbao-plugin-auth-tpm"

// binEnv names another folder than bin, for programs built in another way.
const binEnv = "OMEN_BIN"

// FindTools looks for the module above the program, then above the working
// directory, and for what setup and build have made there. OMEN_BIN names
// another folder for the latter.
func FindTools() (Tools, error) {
	module, err := findModule()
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

func findModule() (string, error) {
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

// Program is the path of one of the module's programs; an error says how to
// make it.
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

// Bao returns the path of the OpenBao binary that make setup provided: the one named by BAO, or
// the default.
func (t Tools) Bao() (string, error) {
	path, err := filepath.EvalSymlinks(filepath.Join(t.Module, ".cache", "bao"))
	if err != nil {
		return "", fmt.Errorf("find OpenBao: %w: run make setup", err)
	}
	return path, nil
}

// Promtool is Prometheus' own judge of rules and metrics.
func (t Tools) Promtool() (string, error) {
	path, err := filepath.EvalSymlinks(filepath.Join(t.Module, ".cache", "promtool"))
	if err != nil {
		return "", fmt.Errorf("find promtool: %w: run make setup", err)
	}
	return path, nil
}

// installPrograms puts the programs of the module, OpenBao and Keylime where
// a package would: in /usr/bin.
func (h *Host) installPrograms(ctx context.Context, tools Tools) error {
	for name, target := range programPaths {
		source, err := tools.Program(name)
		if err != nil {
			return err
		}
		if _, err := h.Must(ctx, "install", "-m", "0755", source, target); err != nil {
			return err
		}
	}
	bao, err := tools.Bao()
	if err != nil {
		return err
	}
	links := map[string]string{"bao": bao}
	for _, name := range []string{"keylime_verifier", "keylime_registrar", "keylime_tenant"} {
		links[name] = filepath.Join(tools.Venv, "bin", name)
	}
	for name, source := range links {
		if _, err := h.Must(ctx, "ln", "-sfn", source, "/usr/bin/"+name); err != nil {
			return err
		}
	}
	return nil
}
