// SPDX-License-Identifier: Apache-2.0

//go:build long

package systemd

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"slices"
	"strings"

	"funlab.casa/omen/internal/testutil/nspawn"
)

// runInContainer boots a container, runs this binary in it with the same arguments, and returns its
// exit code.
func runInContainer(ctx context.Context) (code int, err error) {
	if os.Geteuid() != 0 {
		return 1, errors.New("these tests need root: sudo make test-long")
	}
	// The container is killed when the thread that started it exits, even if the process keeps
	// running.
	runtime.LockOSThread()
	binds, venv, err := findBinds()
	if err != nil {
		return 1, err
	}
	c := &nspawn.Container{ReadOnlyBinds: binds, Volatile: true}
	defer func() { err = errors.Join(err, c.Remove()) }()
	if err := c.Unpack(ctx, "../.."); err != nil {
		return 1, err
	}
	if err := c.Boot(ctx); err != nil {
		return 1, err
	}
	return runTestBinary(ctx, c, venv)
}

// findBinds returns the read-only bind mounts for the container, and the path of Keylime's virtual
// environment.
func findBinds() (binds []string, venv string, err error) {
	workDir, err := os.Getwd()
	if err != nil {
		return nil, "", err
	}
	module := filepath.Dir(filepath.Dir(workDir))
	venv, err = filepath.EvalSymlinks(filepath.Join(module, ".cache", "venv"))
	if err != nil {
		return nil, "", fmt.Errorf("%w: run make setup", err)
	}
	fakeAgent := filepath.Join(module, "bin", "fake-keylime-agent")
	if _, err := os.Stat(fakeAgent); err != nil {
		return nil, "", fmt.Errorf("%w: run make test-long", err)
	}
	debSuffix := "_*_" + runtime.GOARCH + ".deb"
	rpmSuffix := "-*." + rpmArchitectures[runtime.GOARCH] + ".rpm"
	for name, target := range map[string]string{
		"omen-agent" + debSuffix: packageFile, "omen-agent" + rpmSuffix: rpmFile, pluginPackage + debSuffix: pluginFile + ".deb", pluginPackage + rpmSuffix: pluginFile + ".rpm",
	} {
		found, err := filepath.Glob(filepath.Join(module, "dist", "out", name))
		if err != nil || len(found) != 1 {
			return nil, "", fmt.Errorf("packages %v, %w: run make packages", found, err)
		}
		binds = append(binds, found[0]+":"+target)
	}
	self, err := os.Executable()
	if err != nil {
		return nil, "", err
	}
	binds = append(binds, venv, self+":"+testBinary, fakeAgent+":/usr/bin/keylime_agent")
	// The test binary reads Keylime's units from the module, which it looks for above its own path.
	for _, name := range []string{"go.mod", "dist/keylime"} {
		binds = append(binds, filepath.Join(module, name)+":"+filepath.Join(filepath.Dir(testBinary), name))
	}
	return binds, venv, nil
}

// rpmArchitectures maps GOARCH values to rpm architecture names.
var rpmArchitectures = map[string]string{"amd64": "x86_64", "arm64": "aarch64"}

// runTestBinary runs the tests in the container, and returns their exit code.
func runTestBinary(ctx context.Context, c *nspawn.Container, venv string) (int, error) {
	args := slices.DeleteFunc(slices.Clone(os.Args[1:]), func(arg string) bool {
		// These flags refer to files outside the container.
		return strings.HasPrefix(arg, "-test.testlogfile=") || strings.HasPrefix(arg, "-test.outputdir=")
	})
	cmd := c.Command(ctx, append([]string{testBinary}, args...)...)
	cmd.Env = append(cmd.Env, insideEnv+"=1", venvEnv+"="+venv)
	cmd.Stdout, cmd.Stderr = os.Stdout, os.Stderr
	err := cmd.Run()
	var exitErr *exec.ExitError
	if errors.As(err, &exitErr) && exitErr.Exited() {
		return exitErr.ExitCode(), nil
	}
	return 0, err
}
