// SPDX-License-Identifier: Apache-2.0

package main

import (
	"io/fs"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"funlab.casa/omen/tools/program"
)

// testRPMInstall installs each architecture's .rpm files into a temporary root, verifies them
// against the rpm database, runs the binaries, and erases the packages. It skips the scriptlets,
// which are tested in test/systemd.
func (b builder) testRPMInstall(t *testing.T) {
	for arch, emulator := range map[string][]string{
		"x86_64": nil, "aarch64": {filepath.Join(repoRoot, ".cache/qemu-aarch64-static")},
	} {
		root := t.TempDir()
		rpm := func(args ...string) { mustRun(t, "rpm", append([]string{"--root", root}, args...)...) }
		for _, spec := range testSpecs() {
			rpm("--install", "--nodeps", "--noscripts", "--ignorearch", filepath.Join(b.OutDir, spec.program+"-9.8.7~rc.1-1."+arch+".rpm"))
			rpm("--verify", "--nodeps", spec.program)
		}
		for _, name := range []string{program.Agent, program.Operator} {
			out, err := exec.Command("env", append(emulator, filepath.Join(root, "usr/bin", name), "version")...).CombinedOutput()
			if err != nil || strings.TrimSpace(string(out)) != name+" "+testVersion {
				t.Errorf("%s: version: %v\n%s (make setup installs qemu)", arch, err, out)
			}
		}
		rpm("--erase", "--nodeps", "--noscripts", program.Agent, program.Operator, program.Plugin)
		for _, path := range leftoverFiles(t, root) {
			t.Errorf("%s: %s was left behind", arch, path)
		}
	}
}

// leftoverFiles lists everything below root except shared directories and the rpm database.
func leftoverFiles(t *testing.T, root string) (leftovers []string) {
	t.Helper()
	check(t, filepath.WalkDir(root, func(path string, entry fs.DirEntry, err error) error {
		name := strings.TrimPrefix(path, root)
		switch {
		case err != nil:
			return err
		// The first path is the database of Debian's rpm, and the second that of other
		// distributions.
		case name == "/root/.rpmdb" || name == "/var/lib/rpm":
			return fs.SkipDir
		case !entry.IsDir() || strings.Contains(name, "omen") || strings.Contains(name, "openbao"):
			leftovers = append(leftovers, name)
		}
		return nil
	}))
	return leftovers
}
