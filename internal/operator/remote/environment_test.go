// SPDX-License-Identifier: Apache-2.0

package remote

import (
	"os/exec"
	"slices"
	"strings"
	"testing"

	"funlab.casa/omen/internal/operator/fleet"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/testenv"
)

func TestTokensDoNotReachHosts(t *testing.T) {
	server := startSSHServer(t)
	server.addToKnownHosts(t)
	server.appendClientConfig(t, "SendEnv BAO_* VAULT_*\n")
	for _, name := range []string{"BAO_TOKEN", "VAULT_TOKEN", "BAO_MFA", "BAO_CLIENT_KEY_BYTES", "VAULT_SECRET_ID"} {
		t.Setenv(name, "s.secret")
	}
	t.Setenv("BAO_NAMESPACE", "public")
	for _, host := range []*fleet.Host{server.host, {SSH: fleet.SSHTarget{Host: "localhost"}}} {
		output, err := newHostRunner(host).runScript(t.Context(), nil, "env | grep -E '^(BAO|VAULT)_'")
		must.OK(t, err)
		if strings.Contains(string(output), "s.secret") || !strings.Contains(string(output), "BAO_NAMESPACE=public") {
			t.Errorf("%s has the variables:\n%s", host.SSH, output)
		}
	}
}

// This test uses "ssh -G", which prints the effective settings after combining ssh_config with
// omen's options.
func TestSSHOptionsOverrideConfiguredForwarding(t *testing.T) {
	testenv.Require(t, testenv.Program("ssh"))
	server := &testSSHServer{configDir: t.TempDir()}
	server.setUpClient(t)
	server.appendClientConfig(t, "GSSAPIDelegateCredentials yes\nForwardAgent yes\nForwardX11 yes\nTunnel yes\nRemoteForward 8200 127.0.0.1:8200\n")
	argv := newHostRunner(&fleet.Host{SSH: fleet.SSHTarget{User: "root", Host: "web3.example.test"}}).command(t.Context(), []string{"true"}).Args
	output, err := exec.Command(argv[0], slices.Insert(argv[1:], 0, "-G")...).Output()
	must.OK(t, err)
	settings := strings.Split(string(output), "\n")
	for _, want := range []string{"gssapidelegatecredentials no", "forwardagent no", "forwardx11 no", "tunnel false"} {
		if !slices.Contains(settings, want) {
			t.Errorf("the settings lack %q", want)
		}
	}
	if strings.Contains(string(output), "remoteforward") {
		t.Error("a port is forwarded")
	}
}
