// SPDX-License-Identifier: Apache-2.0

package install

import (
	"path/filepath"
	"strings"
	"testing"

	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/nstest"
)

func TestSetupGivesHostsNothingAndFiltersTheirOutput(t *testing.T) {
	if !nstest.Enter(t) {
		return
	}
	// "ssh -G" prints the settings that would apply to the connection.
	const script = `printf '%s\n' 'ForwardAgent yes' 'ForwardX11 yes' 'GSSAPIDelegateCredentials yes' 'RemoteForward 8200 127.0.0.1:8200' >config
stub ssh '/usr/bin/ssh -G -F config "$@" >settings; env >environment; printf "\033[2Jdenied\n" >&2; exit 255'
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
