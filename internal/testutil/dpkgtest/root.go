// SPDX-License-Identifier: Apache-2.0

// Package dpkgtest runs the real dpkg and apt in a temporary root. Start reading at [NewRoot].
package dpkgtest

import (
	"crypto/sha256"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/testenv"
)

// A Root is a directory that dpkg and apt take for /. Its only package source is the directory Repo.
type Root struct {
	Dir  string
	Repo string
	Home string   // dpkg reads .dpkg.cfg here, because it has no configuration below Dir
	Env  []string // for dpkg and apt

	t     testing.TB
	index string
}

// NewRoot returns a root without packages. It uses dir, which may already have other files.
func NewRoot(t testing.TB, dir string) *Root {
	t.Helper()
	testenv.Require(t, testenv.Program("dpkg"), testenv.Program("apt-get"))
	r := &Root{Dir: dir, Repo: t.TempDir(), Home: t.TempDir(), t: t}
	for _, name := range []string{
		"etc/apt/apt.conf.d", "etc/apt/preferences.d", "var/lib/dpkg/info", "var/lib/dpkg/updates", "var/lib/apt/lists/partial",
		"var/cache/apt/archives/partial", "var/log/apt",
	} {
		must.OK(t, os.MkdirAll(filepath.Join(dir, name), 0o755))
	}
	r.Write("/var/lib/dpkg/status", "", 0o644)
	r.Write("/etc/apt/sources.list", "deb [trusted=yes] copy:"+r.Repo+" ./\n", 0o644)
	config := fmt.Sprintf(`Dir "%s/"; Dir::Bin::dpkg "/usr/bin/dpkg"; APT::Sandbox::User "root"; Dpkg::Use-Pty "false"; DPkg::Options { "%s"; };`,
		dir, strings.Join(r.dpkgOptions(), `"; "`))
	must.OK(t, os.WriteFile(r.Home+"/apt.conf", []byte(config+"\n"), 0o644))
	r.Env = []string{"LC_ALL=C", "PATH=/usr/sbin:/usr/bin:/sbin:/bin", "HOME=" + r.Home, "APT_CONFIG=" + r.Home + "/apt.conf"}
	return r
}

func (r *Root) dpkgOptions() []string {
	return []string{"--root=" + r.Dir, "--log=/dev/null", "--force-not-root", "--force-unsafe-io"}
}

// Write creates a file in the root.
func (r *Root) Write(name, content string, mode os.FileMode) {
	r.t.Helper()
	write(r.t, filepath.Join(r.Dir, name), content, mode)
}

func write(t testing.TB, path, content string, mode os.FileMode) {
	t.Helper()
	must.OK(t, os.MkdirAll(filepath.Dir(path), 0o755))
	must.OK(t, os.WriteFile(path, []byte(content), mode))
}

// Build returns the file of a new package. It has the program /usr/bin/NAME, and a script at each further
// path. Those in /etc are conffiles.
func Build(t testing.TB, name, version string, paths ...string) string {
	t.Helper()
	dir := t.TempDir()
	write(t, dir+"/tree/DEBIAN/control", control(name, version), 0o644)
	var conffiles strings.Builder
	for _, path := range append(paths, "/usr/bin/"+name) {
		write(t, dir+"/tree"+path, "#!/bin/sh\necho "+name+" "+version+"\n", 0o755)
		if strings.HasPrefix(path, "/etc/") {
			conffiles.WriteString(path + "\n")
		}
	}
	write(t, dir+"/tree/DEBIAN/conffiles", conffiles.String(), 0o644)
	must.OK(t, os.Chmod(dir+"/tree/DEBIAN", 0o755))
	file := filepath.Join(dir, name+".deb")
	if output, err := exec.Command("dpkg-deb", "--root-owner-group", "-Znone", "--build", dir+"/tree", file).CombinedOutput(); err != nil {
		t.Fatalf("dpkg-deb: %v\n%s", err, output)
	}
	return file
}

func control(name, version string) string {
	return fmt.Sprintf("Package: %s\nVersion: %s\nArchitecture: all\nMaintainer: A <a@example.test>\nDescription: test\n", name, version)
}

// Publish adds a version of each package to the repository, and updates apt's index.
func (r *Root) Publish(version string, names ...string) {
	r.t.Helper()
	for _, name := range names {
		data := must.Get(os.ReadFile(Build(r.t, name, version)))(r.t)
		file := fmt.Sprintf("%x.deb", sha256.Sum256(data))
		write(r.t, filepath.Join(r.Repo, file), string(data), 0o644)
		r.index += control(name, version) + fmt.Sprintf("Filename: %s\nSize: %d\nSHA256: %x\n\n", file, len(data), sha256.Sum256(data))
	}
	write(r.t, r.Repo+"/Packages", r.index, 0o644)
	r.Run("apt-get", "update")
}

// Command returns a command for one of the programs of dpkg or apt, which acts on the root.
func (r *Root) Command(program string, args ...string) *exec.Cmd {
	switch program {
	case "dpkg":
		args = append(r.dpkgOptions(), args...)
	case "apt-get":
		args = append([]string{"--yes"}, args...)
	default:
		args = append([]string{"--root=" + r.Dir}, args...)
	}
	cmd := exec.CommandContext(r.t.Context(), program, args...)
	cmd.Env = r.Env
	return cmd
}

// Run runs [Root.Command], which must succeed.
func (r *Root) Run(program string, args ...string) {
	r.t.Helper()
	if output, err := r.Command(program, args...).CombinedOutput(); err != nil {
		r.t.Fatalf("%s %v: %v\n%s", program, args, err, output)
	}
}

// Has reports whether the program of the named package is installed.
func (r *Root) Has(name string) bool {
	_, err := os.Stat(filepath.Join(r.Dir, "usr/bin", name))
	return err == nil
}
