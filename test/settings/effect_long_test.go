// SPDX-License-Identifier: Apache-2.0

//go:build long

package settings

import (
	"maps"
	"slices"
	"testing"

	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/testnet"
)

func TestMain(m *testing.M) { testnet.Main(m.Run) }

func TestEverySettingHasAnEffect(t *testing.T) {
	e := startTestEnv(t)
	all := testsByKey()
	for _, key := range slices.Sorted(maps.Keys(all)) {
		t.Run(key, func(t *testing.T) { all[key](e.newFixture(t)) })
	}
}

// TestSettingsInNonDefaultSetups covers the values whose effect depends on how OpenBao or the host is set up.
func TestSettingsInNonDefaultSetups(t *testing.T) {
	e := startTestEnv(t)
	for name, test := range map[string]func(*fixture){
		"trust with an unconstrained root": testTrustAnyName,
		"ttl in agent.toml":                testAgentTTLOverridesFleet,
		"ttl with names in agent.toml":     testTTLWithExplicitCommonName,
		"ttl of a manually created role":   testManualRole,
		"ttl above the maximum of a mount": testTTLAboveMountMaximum,
		"ttl beyond the expiry of the CA":  testTTLBeyondCAExpiry,
	} {
		t.Run(name, func(t *testing.T) { test(e.newFixture(t)) })
	}
}

// startTestEnv starts OpenBao, and creates an SSH key for the operator.
func startTestEnv(t *testing.T) *testEnv {
	t.Helper()
	ctx := t.Context()
	network, err := testnet.New()
	must.OK(t, err)
	t.Cleanup(func() { must.OK(t, network.Close()) })
	server, err := network.AddHost(ctx, testnet.Spire, testnet.SpireIP)
	must.OK(t, err)
	must.OK(t, network.StartFreshOpenBao(ctx, server))
	operator, err := network.NewOperator(ctx)
	must.OK(t, err)
	result, err := operator.Run(ctx, sshSetupScript)
	must.OK(t, err)
	if result.Code != 0 {
		t.Fatal(result.ExitCodeError(server, 0))
	}
	return &testEnv{network: network, operator: operator}
}

// sshSetupScript creates the operator's SSH key, and one host key for all hosts. It also installs an ssh
// wrapper, because ssh ignores HOME and would otherwise read the real root user's files.
const sshSetupScript = `set -e
ssh-keygen -q -t ed25519 -N '' -f key
ssh-keygen -q -t ed25519 -N '' -f host_key
echo "* $(cat host_key.pub)" >known_hosts
printf '%s\n' "IdentityFile $PWD/key" "IdentitiesOnly yes" "UserKnownHostsFile $PWD/known_hosts" "GlobalKnownHostsFile none" >ssh_config
printf '%s\n' '#!/bin/sh' "exec /usr/bin/ssh -F $PWD/ssh_config \"\$@\"" >/usr/local/bin/ssh
chmod +x /usr/local/bin/ssh`

// newFixture creates a namespace in OpenBao for one test.
func (e *testEnv) newFixture(t *testing.T) *fixture {
	t.Helper()
	f := &fixture{T: t, testEnv: e}
	namespace := e.nextName("test")
	f.runAsOperator(0, "bao namespace create "+namespace)
	f.namespace = namespace
	return f
}
