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

// outcome is what omen-agent --output json renew prints.
type outcome struct {
	Host         string         `json:"host"`
	Generation   int            `json:"generation"`
	Renewed      []string       `json:"renewed"`
	Restarted    []string       `json:"restarted"`
	TPMCommands  map[string]int `json:"tpm_commands"`
	Certificates []struct {
		Name, Serial string
	} `json:"certificates"`
}

func renewJSON(ctx context.Context, t *testing.T, h *testnet.Host, args ...string) outcome {
	t.Helper()
	result := agent(ctx, t, h, append([]string{"--output", "json", "renew"}, args...)...)
	if result.Code != 0 {
		t.Fatal(result.Unexpected(h, 0))
	}
	var o outcome
	must.OK(t, json.Unmarshal([]byte(result.Stdout), &o))
	return o
}

// addCertificates has the host ask for more, of its own name, that no service reads.
func (m *machine) addCertificates(n int) error {
	text := m.AgentTOML(m.certificates)
	for i := range n {
		folder := fmt.Sprintf("/etc/more-%d", i)
		text += fmt.Sprintf("\n[[certificate]]\nname = \"more-%d\"\nprofile = \"general\"\nusage = \"server\"\nkey = \"file\"\ncommon_name = %q\n"+
			"[certificate.files]\nfolder = \"%s/omen\"\n", i, m.names.Server[0], folder)
		if err := m.MkdirAll(folder, 0o755); err != nil {
			return err
		}
	}
	return m.WriteFile(testnet.AgentConfig, []byte(text), 0o644)
}

// TestOneCommand: a renewal of keys in files, of a host whose AK is pinned and
// persisted, costs its TPM one command, however many certificates it is about.
func TestOneCommand(t *testing.T) {
	t.Parallel()
	ctx, l := shared(t)
	m := l.add(ctx, t, "one", testnet.Agent)
	m.certificates[0].Key = "file"
	must.OK(t, m.WriteAgentConfig(m.certificates))
	quote := map[string]int{"Quote": 1}

	first := renewJSON(ctx, t, m.Host)
	for _, command := range []string{"NV_Read", "CreatePrimary", "EvictControl", "ActivateCredential", "Quote"} {
		if first.TPMCommands[command] == 0 {
			t.Errorf("the first renewal did without %s: %v", command, first.TPMCommands)
		}
	}
	for _, row := range []struct {
		name string
		do   func() error
	}{
		{"renewal", func() error { return nil }},
		{"renewal after a reboot", m.TPM.Reboot},
		{"renewal of four certificates", func() error { return m.addCertificates(3) }},
	} {
		t.Run(row.name, func(t *testing.T) {
			must.OK(t, row.do())
			if again := renewJSON(ctx, t, m.Host); !maps.Equal(again.TPMCommands, quote) {
				t.Errorf("cost %v, not %v", again.TPMCommands, quote)
			}
		})
	}
	t.Run("record lost", func(t *testing.T) {
		must.Get(m.Must(ctx, "rm", "/var/lib/omen-agent/state/tpm.json"))(t)
		if again := renewJSON(ctx, t, m.Host); maps.Equal(again.TPMCommands, quote) || again.TPMCommands["CreatePrimary"] > 0 {
			t.Errorf("cost %v", again.TPMCommands)
		}
		if again := renewJSON(ctx, t, m.Host); !maps.Equal(again.TPMCommands, quote) {
			t.Errorf("cost %v, not %v", again.TPMCommands, quote)
		}
	})
	if left, err := m.TPM.Leaks(); err != nil || len(left) > 0 {
		t.Errorf("left in the TPM: %v, %v", left, err)
	}
}
