// SPDX-License-Identifier: Apache-2.0

package remote

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"strings"
	"testing"
)

// deb builds an empty package.
func deb(t *testing.T, name, version, arch string) string {
	t.Helper()
	folder := t.TempDir()
	check(t, os.Mkdir(folder+"/DEBIAN", 0o755))
	control := fmt.Sprintf("Package: %s\nVersion: %s-1\nArchitecture: %s\nMaintainer: none\nDescription: empty\n", name, version, arch)
	check(t, os.WriteFile(folder+"/DEBIAN/control", []byte(control), 0o644))
	file := filepath.Join(t.TempDir(), "a.deb")
	check(t, exec.Command("dpkg-deb", "--build", folder, file).Run())
	return file
}

func TestReadPackages(t *testing.T) {
	_, err := ReadPackages(t.Context(), []string{deb(t, "omen", "0.3.0", "amd64")})
	wants(t, err, "is the package omen", "of omen-agent")
	_, err = ReadPackages(t.Context(), []string{deb(t, "omen-agent", "0.3.0", "amd64"), deb(t, "omen-agent", "0.4.0", "arm64")})
	wants(t, err, "has the version 0.3.0", "of the same version")
}

// A machine gets the package of its architecture if its agent is older. After one that served
// before and does not afterwards, no other machine is touched.
func TestUpgrade(t *testing.T) {
	r := startRemote(t)
	r.known(t)
	r.program(t, "systemctl", "exit 3")
	r.program(t, "apt-get", `for file; do :; done; dpkg-deb -f "$file" Architecture >>"$0.log"`)
	agent := func(version, verify string) {
		r.program(t, "omen-agent", `case $1 in version) echo omen-agent `+version+`;; verify) `+verify+`;; esac`)
	}
	packages, err := ReadPackages(t.Context(), []string{deb(t, "omen-agent", "0.3.0", "s390x"), deb(t, "omen-agent", "0.3.0", runtime.GOARCH)})
	check(t, err)
	o := &Operator{Packages: packages}
	for _, c := range []struct {
		has   string
		exact bool
		from  string
	}{{"v0.4.0", false, ""}, {"v0.3.0", true, ""}, {"v0.4.0", true, "v0.4.0"}, {"v0.2.0", false, "v0.2.0"}} {
		agent(c.has, "exit 8") // what did not serve before need not afterwards
		if from, err := o.Upgrade(t.Context(), r.host, c.exact); err != nil || from != c.from {
			t.Errorf("%+v: %q, %v", c, from, err)
		}
	}
	_, err = (&Operator{Packages: packages[:1]}).Upgrade(t.Context(), r.host, false)
	wants(t, err, "deb "+runtime.GOARCH, "once for each")

	agent("v0.2.0", `[ $(wc -l <`+r.dir+`/apt-get.log) = 2 ] || { echo omen-agent: error: another certificate >&2; exit 8; }`)
	_, err = o.Upgrade(t.Context(), r.host, false)
	wants(t, err, "another certificate", "omen apply web3 --package FILE with the package of v0.2.0")
	_, err = o.Upgrade(t.Context(), r.host, false)
	wants(t, err, "not upgraded, since the upgrade of web3 has failed", "")
	if installed, _ := os.ReadFile(r.dir + "/apt-get.log"); string(installed) != strings.Repeat(runtime.GOARCH+"\n", 3) {
		t.Errorf("installed: %q", installed)
	}
}
