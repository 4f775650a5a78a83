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

func TestSetupGivesHostsNothingAndFiltersTheirOutput(t *testing.T) {
	testenv.Require(t, testnet.Setup())
	if !nstest.Enter(t) {
		return
	}
	// "ssh -G" prints the settings that would apply to the connection.
	const script = `printf '%s\n' 'ForwardAgent yes' 'ForwardX11 yes' 'GSSAPIDelegateCredentials yes' 'RemoteForward 8200 127.0.0.1:8200' >config
stub ssh 'case " $* " in *" -G "* | *" -O "*) exit 1 ;; esac
/usr/bin/ssh -G -F config "$@" >settings; env >environment; printf "\033[2Jdenied\n" >&2; exit 255'
BAO_TOKEN=secret omen-setup keylime-agent node1 || true
grep -E '^(forwardagent|forwardx11|gssapidelegatecredentials|remoteforward) ' settings
grep secret environment || true`
	run := enterAgentImageHost(t)
	output, _ := run("dist=" + must.Get(filepath.Abs("../../dist"))(t) + "\n" + setupHostScript + script)
	for _, want := range []string{"denied", "forwardagent no", "forwardx11 no", "gssapidelegatecredentials no"} {
		if !strings.Contains(output, want) {
			t.Errorf("got %q, want %q", output, want)
		}
	}
	for _, unwanted := range []string{"\x1b", "remoteforward", "secret"} {
		if strings.Contains(output, unwanted) {
			t.Errorf("got %q, want no %q", output, unwanted)
		}
	}
}

func TestSetupCorrectsTagOfUnusedKeylimeAgent(t *testing.T) {
	testenv.Require(t, testnet.Setup())
	if !nstest.Enter(t) {
		return
	}
	const script = `stub podman 'case $1 in create) echo "${2##*:}" ;; export) cat "$2.tar" ;; esac'
omen-setup keylime-agent --tag v1 node1
`
	for _, tc := range []struct{ name, then, want string }{
		{"another tag", "omen-setup keylime-agent --tag v2 node1", "v2\nv2"},
		{"edited settings", "echo edited >/etc/keylime/agent.conf; omen-setup keylime-agent --tag v2 node1", "v2\nedited"},
		{"the same tag", "rm v1.tar; omen-setup keylime-agent --tag v1 node1", "v1\nv1"},
		{"no tag", "omen-setup keylime-agent node1", "v1\nv1"},
	} {
		t.Run(tc.name, func(t *testing.T) {
			run := enterAgentImageHost(t)
			if output, ok := run("dist=" + must.Get(filepath.Abs("../../dist"))(t) + "\n" + setupHostScript + script + tc.then); !ok {
				t.Fatal(output)
			}
			if output, _ := run("cat /opt/keylime-agent/usr/bin/keylime_agent /etc/keylime/agent.conf"); output != tc.want {
				t.Errorf("the program and its settings are %q, want %q", output, tc.want)
			}
			if output, ok := run(`echo v1 | sha256sum | sed 's|-|/usr/bin/keylime_agent|' | grep -Fxf - /var/lib/omen-checksums/keylime-agent_v1_*`); !ok {
				t.Errorf("the first image's checksums are not saved: %s", output)
			}
		})
	}
}
