// SPDX-License-Identifier: Apache-2.0

package settings

import (
	"fmt"
	"testing"

	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/randomedits"
	"funlab.casa/omen/internal/testutil/testenv"
	"funlab.casa/omen/internal/testutil/testnet"
)

// test/quickstart has a longer sequence, under systemd.
func TestRandomEditsWithFailures(t *testing.T) { runRandomEdits(t, 0) }

func TestRandomEditsWithMoreFailures(t *testing.T) { runRandomEdits(t, 1) }

// runRandomEdits runs one half of the steps.
func runRandomEdits(t *testing.T, half int) {
	testenv.Require(t, testenv.Program("nginx"), testenv.Program("openssl"), testenv.Program("curl"))
	if !testnet.EnterOwnSandbox(t) {
		return
	}
	steps := randomedits.ShortSequence()
	steps = steps[half*len(steps)/2 : (half+1)*len(steps)/2]
	f := startTestEnv(t).newFixture(t)
	f.initialize()
	h := f.newBareHost()
	must.OK(t, h.WriteFile(testnet.AgentConfig, fmt.Appendf(nil, "[tpm]\ndevice = %q\n", h.TPM.Device()), 0o644))
	h.startSSH("root", 22)
	outputOf := func(result testnet.Result, err error) (string, bool) {
		if err != nil {
			return err.Error(), false
		}
		return result.Stdout + result.Stderr, result.Code == 0
	}
	onHost := func(script string) (string, bool) { return outputOf(h.Run(t.Context(), "sh", "-c", script)) }
	randomedits.Run(t, randomedits.Fleet{
		Operator: func(script string) (string, bool) {
			return outputOf(f.operator.Run(t.Context(), "export BAO_NAMESPACE="+f.namespace+" && "+script))
		},
		Hosts:     []randomedits.Host{{Name: h.Name, Shell: onHost}},
		Domain:    testnet.Domain,
		Server:    testnet.BaoAddress,
		Namespace: f.namespace,
	}, 1, steps)
}
