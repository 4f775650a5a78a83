// SPDX-License-Identifier: Apache-2.0

package remote

import (
	"context"
	"errors"
	"testing"

	"funlab.casa/omen/internal/operator/fleet"
	"funlab.casa/omen/internal/testutil/must"
)

func TestGuardRunsBeforeEachInstallation(t *testing.T) {
	refusal := errors.New("refused")
	upgrade := func(c *Client, h *fleet.Host) error {
		_, err := c.Upgrade(t.Context(), h, false)
		return err
	}
	identify := func(c *Client, h *fleet.Host) error {
		_, err := c.Identify(t.Context(), h)
		return err
	}
	for name, tc := range map[string]struct {
		run      func(*Client, *fleet.Host) error
		version  string
		installs bool
	}{
		"upgrade":       {run: upgrade, version: "v0.2.0", installs: true},
		"missing agent": {run: identify, installs: true},
		"newer agent":   {run: upgrade, version: "v0.4.0"},
	} {
		for _, verdict := range []error{nil, refusal} {
			installed := stubSSH(t, "echo deb amd64; echo omen-agent "+tc.version, exitAgentMissing)
			client, host := clientWithPackage()
			client.GuardInstall(host, func(context.Context, string) error { return verdict })
			err := tc.run(client, host)
			isRefused := tc.installs && verdict != nil
			if errors.Is(err, refusal) != isRefused || installed() != (tc.installs && !isRefused) {
				t.Errorf("%s, guard returns %v: installed: %t, error: %v", name, verdict, installed(), err)
			}
			if isRefused && client.failedHost.Load() != nil {
				t.Errorf("%s: the refusal stops the upgrade of other hosts", name)
			}
		}
	}
}

func TestAddToPolicyPipesChecksumsToTenant(t *testing.T) {
	server := startSSHServer(t)
	server.addToKnownHosts(t)
	tenant := *server.host
	server.installScript(t, "omen", `echo "$@"; cat`)
	output := must.Get(new(Client).AddToPolicy(t.Context(), tenant, "base", []byte("checksums")))(t)
	if want := "runtime-policy add --output json -- base -\nchecksums"; string(output) != want {
		t.Errorf("got %q, want %q", output, want)
	}

	server.installScript(t, "omen", `printf 'omen: error: it is signed\nomen: hint: other tools\n' >&2; exit 1`)
	if _, err := new(Client).AddToPolicy(t.Context(), tenant, "base", nil); err == nil || err.Error() != "it is signed" {
		t.Errorf("got %v", err)
	}

	tenant.SSHSetting = fleet.Off
	_, err := new(Client).AddToPolicy(t.Context(), tenant, "base", nil)
	checkError(t, err, "ssh = false", "")
}
