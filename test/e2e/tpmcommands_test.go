// SPDX-License-Identifier: Apache-2.0

package e2e_test

import (
	"context"
	"encoding/json"
	"fmt"
	"maps"
	"testing"

	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/testnet"
)

// renewOutput is the output of "omen-agent --output json renew".
type renewOutput struct {
	Host         string         `json:"host"`
	Generation   int            `json:"generation"`
	Renewed      []string       `json:"renewed"`
	Restarted    []string       `json:"restarted"`
	TPMCommands  map[string]int `json:"tpm_commands"`
	Certificates []struct {
		Name, Serial string
	} `json:"certificates"`
}

func renewJSON(ctx context.Context, t *testing.T, h *testnet.Host, args ...string) renewOutput {
	t.Helper()
	result := runAgent(ctx, t, h, append([]string{"--output", "json", "renew"}, args...)...)
	if result.Code != 0 {
		t.Fatal(result.ExitCodeError(h, 0))
	}
	var output renewOutput
	must.OK(t, json.Unmarshal([]byte(result.Stdout), &output))
	return output
}

// addCertificates rewrites agent.toml with n additional certificates. They use the host's own name,
// and no service reads them.
func (h *testHost) addCertificates(n int) error {
	text := h.AgentTOML(h.certificates)
	for i := range n {
		dir := fmt.Sprintf("/etc/more-%d", i)
		text += fmt.Sprintf("\n[[certificate]]\nname = \"more-%d\"\nprofile = \"general\"\nusage = \"server\"\nkey = \"file\"\ncommon_name = %q\n"+
			"[certificate.files]\nfolder = \"%s/omen\"\n", i, h.names.Server[0], dir)
		if err := h.MkdirAll(dir, 0o755); err != nil {
			return err
		}
	}
	return h.WriteFile(testnet.AgentConfig, []byte(text), 0o644)
}

// TestRenewalUsesOneTPMCommand checks that a renewal sends a single TPM command, regardless of the
// number of certificates. This requires key = "file", and an AK that is both pinned in OpenBao and
// persisted in the TPM.
func TestRenewalUsesOneTPMCommand(t *testing.T) {
	t.Parallel()
	ctx, env := sharedEnv(t)
	h := env.addHost(ctx, t, "one", testnet.Agent)
	h.certificates[0].Key = "file"
	must.OK(t, h.WriteAgentConfig(h.certificates))
	onlyQuote := map[string]int{"Quote": 1}

	first := renewJSON(ctx, t, h.Host)
	for _, command := range []string{"NV_Read", "CreatePrimary", "EvictControl", "ActivateCredential", "Quote"} {
		if first.TPMCommands[command] == 0 {
			t.Errorf("the first renewal did not send %s: %v", command, first.TPMCommands)
		}
	}
	for _, tc := range []struct {
		name    string
		prepare func() error
	}{
		{"renewal", func() error { return nil }},
		{"renewal after a reboot", h.TPM.Reboot},
		{"renewal of four certificates", func() error { return h.addCertificates(3) }},
	} {
		t.Run(tc.name, func(t *testing.T) {
			must.OK(t, tc.prepare())
			if got := renewJSON(ctx, t, h.Host); !maps.Equal(got.TPMCommands, onlyQuote) {
				t.Errorf("TPM commands = %v, want %v", got.TPMCommands, onlyQuote)
			}
		})
	}
	t.Run("TPM state file lost", func(t *testing.T) {
		must.Get(h.MustRun(ctx, "rm", "/var/lib/omen-agent/state/tpm.json"))(t)
		if got := renewJSON(ctx, t, h.Host); maps.Equal(got.TPMCommands, onlyQuote) || got.TPMCommands["CreatePrimary"] > 0 {
			t.Errorf("unexpected TPM commands: %v", got.TPMCommands)
		}
		if got := renewJSON(ctx, t, h.Host); !maps.Equal(got.TPMCommands, onlyQuote) {
			t.Errorf("TPM commands = %v, want %v", got.TPMCommands, onlyQuote)
		}
	})
	if leftover, err := h.TPM.Leaks(); err != nil || len(leftover) > 0 {
		t.Errorf("leaked TPM handles: %v, %v", leftover, err)
	}
}
