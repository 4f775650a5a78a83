// SPDX-License-Identifier: Apache-2.0

package settings

import (
	"fmt"
	"strings"
	"testing"

	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/testnet"
)

// Exit codes of omen and omen-agent.
const (
	exitOther   = 1
	exitInvalid = 2
	exitRefused = 3
	exitWaiting = 10
)

// A testEnv consists of an OpenBao server and an operator's shell. The tests that share it run
// sequentially.
type testEnv struct {
	network   *testnet.Network
	operator  *testnet.Operator
	nameCount int // number of names that nextName has returned
}

func (e *testEnv) nextName(prefix string) string {
	e.nameCount++
	return fmt.Sprintf("%s%d", prefix, e.nameCount)
}

// A fixture is the fleet of one test, in its own namespace.
type fixture struct {
	*testing.T
	*testEnv
	namespace string
}

// runAsOperator runs a shell command as the operator, checks its exit code, and returns its output.
func (f *fixture) runAsOperator(code int, command string) string {
	f.Helper()
	result, err := f.operator.Run(f.Context(), "export BAO_NAMESPACE="+f.namespace+" && "+command)
	must.OK(f.T, err)
	if result.Code != code {
		f.Fatal(result.ExitCodeError(f.network.Bao.Host, code))
	}
	return result.Stdout + result.Stderr
}

// initialize runs "omen init". Without flags, it creates a root with name constraints.
func (f *fixture) initialize(flags ...string) {
	f.Helper()
	if len(flags) == 0 {
		flags = []string{"--domain", testnet.Domain}
	}
	f.runAsOperator(0, "omen init --yes --virtual-roots "+testnet.VendorFile+" "+strings.Join(flags, " "))
}

// writeFleet writes fleet.toml. It adds the default server address unless text starts with a server
// key.
func (f *fixture) writeFleet(text string) {
	f.Helper()
	if !strings.HasPrefix(text, "server") {
		text = fmt.Sprintf("server = %q\n%s", testnet.BaoAddress, text)
	}
	must.OK(f.T, f.operator.WriteFile("fleet.toml", text))
}

// apply applies a fleet file, and checks that a second plan has nothing left to do.
func (f *fixture) apply(text string, flags ...string) string {
	f.Helper()
	f.writeFleet(text)
	output := f.runAsOperator(0, "omen apply --yes "+strings.Join(flags, " "))
	f.runAsOperator(0, "omen plan")
	return output
}

// wantInvalid checks that "omen apply" rejects a fleet file for the given reason.
func (f *fixture) wantInvalid(text, reason string) {
	f.Helper()
	f.writeFleet(text)
	f.wantContains(f.runAsOperator(exitInvalid, "omen apply --yes"), reason)
}

func (f *fixture) wantContains(output, want string) {
	f.Helper()
	if !strings.Contains(output, want) {
		f.Errorf("the output lacks %q:\n%s", want, output)
	}
}

// A level is a table of fleet.toml that can hold the settings of a host.
type level string

const (
	inDefaults level = "defaults"
	inGroup    level = "group.*"
	inHost     level = "host.*"
)

// fleetWith returns a fleet file that sets key to value at level l. Levels with a lower precedence
// set key to the value overridden, which must therefore have no effect.
func (l level) fleetWith(h *host, key, value, overridden string) string {
	values := map[level][3]string{
		inDefaults: {value, "", ""},
		inGroup:    {overridden, value, ""},
		inHost:     {overridden, overridden, value},
	}[l]
	var text strings.Builder
	for i, table := range []string{"[defaults]\n", "[group.web]\n", h.fleetTable() + "group = \"web\"\n"} {
		text.WriteString(table)
		if values[i] != "" {
			fmt.Fprintf(&text, "%s = %s\n", key, values[i])
		}
	}
	return text.String()
}

func TestMain(m *testing.M) { testnet.Main(m.Run) }

// sshSetupScript creates the operator's SSH key, and one host key for all hosts. It also installs an ssh
// wrapper, because ssh ignores HOME and would otherwise read the real root user's files.
const sshSetupScript = `set -e
ssh-keygen -q -t ed25519 -N '' -f key
ssh-keygen -q -t ed25519 -N '' -f host_key
echo "* $(cat host_key.pub)" >known_hosts
printf '%s\n' "IdentityFile $PWD/key" "IdentitiesOnly yes" "UserKnownHostsFile $PWD/known_hosts" "GlobalKnownHostsFile none" >ssh_config
printf '%s\n' '#!/bin/sh' "exec /usr/bin/ssh -F $PWD/ssh_config \"\$@\"" >/usr/local/bin/ssh
chmod +x /usr/local/bin/ssh`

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

// newFixture creates a namespace in OpenBao for one test.
func (e *testEnv) newFixture(t *testing.T) *fixture {
	t.Helper()
	f := &fixture{T: t, testEnv: e}
	namespace := e.nextName("test")
	f.runAsOperator(0, "bao namespace create "+namespace)
	f.namespace = namespace
	return f
}
