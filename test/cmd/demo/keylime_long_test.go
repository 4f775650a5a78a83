// SPDX-License-Identifier: Apache-2.0

//go:build long

package main

import (
	"path/filepath"
	"testing"

	"funlab.casa/omen/internal/testutil/mdtest"
	"funlab.casa/omen/internal/testutil/must"
)

const keylimeServersGuide = "docs/install.md#install-keylime-from-source"

// startServersScript starts both servers as their units do, in a private network, and queries them.
const startServersScript = `set -e
ip link set lo up
as_keylime() { setpriv --reuid keylime --regid keylime --init-groups "$@"; }
await() { timeout 300 bash -c "until : </dev/tcp/127.0.0.1/$1; do sleep 0.2; done" 2>/dev/null; }
as_keylime keylime_verifier &
await 8881
as_keylime keylime_registrar &
await 8891
keylime_tenant -c reglist
keylime_tenant -c cvlist
keylime-policy create runtime --rootfs /etc/keylime >/dev/null`

func TestKeylimeServersInstallOnDebian12(t *testing.T) {
	installKeylimeServers(t, "debian-12-fresh.tar")
}

func TestKeylimeServersInstallOnDebian13(t *testing.T) {
	installKeylimeServers(t, "debian-13-fresh.tar")
}

// installKeylimeServers runs the manual's commands on a minimal Debian with systemd and the omen package.
func installKeylimeServers(t *testing.T, archive string) {
	t.Helper()
	s := newFreshSystem(t, archive)
	s.runOutside(`cp dist/out/omen_*_"$(dpkg --print-architecture)".deb "$ROOT/root/omen.deb"`)
	s.mustRun(`echo 'APT::Get::Assume-Yes "true"; APT::Install-Recommends "false";' >/etc/apt/apt.conf.d/90test && apt-get update && apt-get install systemd /root/omen.deb`)
	blocks := mdtest.ParseBlocks(string(must.Get(mdtest.ReadPage(filepath.Join(s.tools.Module, keylimeServersGuide)))(t)))
	for _, block := range blocks {
		s.mustRun("set -e; cd; export SYSTEMD_OFFLINE=1\n" + block.Text) // systemd is not running here
	}
	s.mustRun("cd /etc/systemd/system && systemd-analyze verify --man=no keylime_verifier.service keylime_registrar.service && apt-get install iproute2")
	s.runOutside(`printf %s "$1" >"$ROOT/root/start.sh"`, startServersScript)
	s.mustRun("unshare --net sh /root/start.sh")
}
