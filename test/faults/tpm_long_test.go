// SPDX-License-Identifier: Apache-2.0

//go:build long

package faults_test

import (
	"context"
	"slices"
	"testing"
	"time"

	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/testnet"
)

// TestRenewalSurvivesTPMReset extends TestRenewalSurvivesTransientFaults with two variants. In one,
// the TPM executes the command but the response is lost. In the other, the host has no saved TPM
// state and has to prove possession of its EK.
func TestRenewalSurvivesTPMReset(t *testing.T) {
	ctx, env, hosts := newTestEnv(t, 10*time.Minute, "one", "two", "three", "four")
	t.Run("saved TPM state, response lost", func(t *testing.T) { testTPMResets(ctx, t, hosts, true, keepTPMState) })
	env.requireActivation(ctx, t)
	t.Run("no TPM state", func(t *testing.T) { testTPMResets(ctx, t, hosts, false, deleteTPMState) })
	t.Run("no TPM state, response lost", func(t *testing.T) { testTPMResets(ctx, t, hosts, true, deleteTPMState) })
	for _, command := range []string{"ActivateCredential", "NV_Read", "Quote", "Certify", "Create"} {
		if !slices.Contains(hosts[0].tpmProxy.sentCommands(), command) {
			t.Errorf("a renewal without saved TPM state did not send %s: %v", command, hosts[0].tpmProxy.sentCommands())
		}
	}
}

// requireActivation configures the auth role so that every login has to prove possession of the EK.
func (env *testEnv) requireActivation(ctx context.Context, t *testing.T) {
	t.Helper()
	must.Get(env.Network.Bao.Write(ctx, "auth/tpm/role/"+testnet.AgentRole, map[string]any{"always_activate": true}))(t)
}
