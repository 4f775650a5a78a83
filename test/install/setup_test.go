// SPDX-License-Identifier: Apache-2.0

package install

import (
	"path/filepath"
	"strings"
	"testing"

	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/nstest"
	"funlab.casa/omen/internal/testutil/testenv"
	"funlab.casa/omen/internal/testutil/testnet"
)

// setupHostScript prepares a machine that passes all checks of omen-setup. Neither systemd nor Podman runs here, so
// scripts answer their queries from files, and fail at any change. The tests in test/quickstart use the real programs.
const setupHostScript = `rm -rf /usr/share/omen /opt/openbao /etc/containers /etc/profile.d/openbao.sh /usr/local/bin/keylime*
mkdir -p /usr/share/omen /opt/openbao/data /opt/openbao/tls /etc/openbao /etc/containers/systemd /usr/lib/systemd/system-generators
cp -r "$dist/setup" "$dist/keylime" /usr/share/omen/
install "$dist/setup/omen-setup.sh" bin/omen-setup
ln -s "$dist/../bin/omen" bin/omen
touch /usr/lib/systemd/system-generators/podman-system-generator
rm /etc/os-release
echo ID=debian >/etc/os-release
echo packaged >/etc/openbao/openbao.hcl
certify() { openssl req -x509 -newkey ed25519 -nodes -keyout /opt/openbao/tls/tls.key -out /opt/openbao/tls/tls.crt -subj "$1" 2>/dev/null; }
certify /O=OpenBao/CN=OpenBao
stub() { rm -f bin/$1; printf '#!/bin/sh\n%s\n' "$2" >bin/$1; chmod +x bin/$1; }
stub systemctl 'case $1 in cat) test -e /etc/systemd/system/$2 ;; is-active) test -e active ;; daemon-reload | try-restart) ;; *) echo "passed the checks" >&2; exit 1 ;; esac'
stub podman 'case $2 in exists) test $1 = image -o -e $1-$3 ;; *) echo "passed the checks" >&2; exit 1 ;; esac'
stub dpkg 'case $1 in --verify) grep -qx packaged /etc/openbao/openbao.hcl || echo "??5?????? c /etc/openbao/openbao.hcl" ;; *) echo amd64 ;; esac'
stub dpkg-query 'printf installed'
stub getent true
stub uname 'echo x86_64'
stub ss 'cat listeners 2>/dev/null'
stub ssh 'for command; do case $command in -G | -O) exit 1 ;; esac; done; exec sh -c "$command"'
`

func TestSetupRefusesWithoutChange(t *testing.T) {
	testenv.Require(t, testnet.Setup())
	if !nstest.Enter(t) {
		return
	}
	const (
		openbao, servers, agent = "openbao bao.example.test", "keylime-servers", "keylime-agent node1"
		passes                  = "passed the checks"
		listState               = "find /opt/openbao /opt/keylime* /etc/openbao /etc/keylime /etc/containers /etc/profile.d /usr/local/bin -printf '%p %i %s\n' 2>/dev/null || true"
	)
	dist := must.Get(filepath.Abs("../../dist"))(t)
	nstest.Mount(t, "tmpfs", "/run", "tmpfs", 0, "")
	for _, tc := range []struct{ command, prepare, want string }{
		{openbao, "", passes},
		{openbao, "echo ID=fedora >/etc/os-release", "neither Debian nor Ubuntu"},
		{openbao, "echo edited >/etc/openbao/openbao.hcl", "was edited"},
		{openbao, "mkdir /opt/openbao/data/core", "is not empty"},
		{openbao, "touch active", "already runs"},
		{openbao, "certify /CN=site", "not the package's certificate"},
		{openbao, "echo edited >/etc/profile.d/openbao.sh", "openbao.sh exists"},
		{`openbao 'bao"'`, "", "only letters"},
		{servers, "", passes},
		{servers, "echo edited >/etc/containers/systemd/keylime_registrar.container", "was edited"},
		{servers, "touch /etc/systemd/system/keylime_verifier.service", "already has keylime_verifier.service"},
		{servers, "stub keylime_verifier true", "already has the program"},
		{servers, "touch container-keylime_registrar", "already has a container"},
		{servers, "touch volume-keylime", "already has a volume"},
		{servers, "echo LISTEN >listeners", "another program listens"},
		{servers, "echo edited >/usr/local/bin/keylime_tenant", "keylime_tenant exists"},
		{servers, "touch /usr/local/bin/keylime-policy", "keylime-policy exists"},
		{servers, "install -d -o nobody /etc/keylime", "belongs to the user nobody"},
		{servers, "rm /usr/lib/systemd/system-generators/podman-system-generator", "older than 4.4"},
		{agent, "", passes},
		{agent, "stub uname 'echo aarch64'", "only for amd64"},
		{agent, "touch /usr/bin/keylime_agent", "/usr/bin/keylime_agent exists"},
		{agent, "install -D /dev/null /var/lib/keylime/agent_data.json", "has a Keylime agent's data"},
		{agent, "echo LISTEN >listeners", "port 9002"},
		{agent, "install_agent v1.tar", "already has the Keylime agent"},
		{agent, "install_agent v1.tar; rm -r /opt/keylime-agent; touch /var/lib/keylime/agent_data.json", "no fleet file lists the host"},
		{"keylime-agent --tag v2 node1", "install_agent v1.tar; touch /var/lib/keylime/agent_data.json", "its runtime policy is unknown"},
		{agent, `printf 'server = "https://bao.example.test"\n[host.node1]\nssh = false\n' >fleet.toml`, "ssh = false"},
		{agent + " -oProxyCommand=x", "", "Usage:"},
		{agent + " 'node2;x'", "", "is neither a host"},
	} {
		t.Run(tc.want, func(t *testing.T) {
			run := enterAgentImageHost(t)
			if output, ok := run("dist=" + dist + "\n" + setupHostScript + tc.prepare); !ok {
				t.Fatal(output)
			}
			before, _ := run(listState)
			if output, _ := run("HOME=$PWD omen-setup " + tc.command); !strings.Contains(output, tc.want) {
				t.Errorf("%s: got %q", tc.command, output)
			}
			if after, _ := run(listState); after != before && tc.want != passes {
				t.Errorf("the refusal has changed\n%s\nto\n%s", before, after)
			}
		})
	}
}
