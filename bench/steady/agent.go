// SPDX-License-Identifier: Apache-2.0

package steady

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"log/slog"
	"os"

	"funlab.casa/omen/internal/host/agent"
	"funlab.casa/omen/internal/shared/config"
	"funlab.casa/omen/internal/testutil/testnet"
)

// TraceCommand is the name of the subcommand that runs [TraceThisHost]. The benchmark's main
// function must dispatch it.
const TraceCommand = "trace-agent"

// TraceAgent records the requests of a real agent, first without secrets and then with a secret.
// The agent runs on OpenBao's host, which TraceAgent joins to the fleet. OpenBao must already be
// running in the test network w, but must not be set up for Omen yet.
func TraceAgent(ctx context.Context, network *testnet.Network) (Trace, error) {
	host := network.Bao.Host
	operator, err := network.NewOperator(ctx)
	if err != nil {
		return nil, err
	}
	if err := host.WriteLocalConfig(nil); err != nil {
		return nil, err
	}
	version, err := network.Tools.Version(ctx)
	if err != nil {
		return nil, err
	}
	self, err := os.Executable()
	if err != nil {
		return nil, err
	}
	file := fmt.Sprintf("server = %q\n[host.%s]\naddress = %q\n%s = \"host.example.test\"\n", testnet.BaoAddress, host.Name, host.IP, profile)
	trace := Trace{}
	for _, step := range []struct{ file, command string }{
		{file, "omen init --yes --virtual-roots " + testnet.VendorFile + " && omen apply --yes"},
		{file + secretsLine, "bao secrets enable -path=kv kv-v2 && omen apply --yes && bao kv put kv/shared/" + secretName + " password=example"},
	} {
		if err := operator.WriteFile("fleet.toml", step.file); err != nil {
			return nil, err
		}
		result, err := operator.Run(ctx, step.command)
		if err != nil {
			return nil, err
		}
		if result.Code != 0 {
			return nil, result.ExitCodeError(host, 0)
		}
		result, err = host.MustRun(ctx, self, TraceCommand, version)
		if err != nil {
			return nil, err
		}
		if err := json.Unmarshal([]byte(result.Stdout), &trace); err != nil {
			return nil, err
		}
	}
	return trace, nil
}

// TraceThisHost prints the Trace of one check-in and one renewal. It calls the agent's methods
// directly, because "omen-agent run" would wait for more than half an hour between two check-ins.
func TraceThisHost(ctx context.Context, version string, out io.Writer) error {
	settings, err := config.Load(testnet.AgentConfig)
	if err != nil {
		return err
	}
	a, err := agent.New(settings, slog.Default())
	if err != nil {
		return err
	}
	a.Version = version
	a.IsDaemon = true
	// The first check-in of a process is not traced, because it may fetch a new secret and send a
	// new report.
	if err := a.CheckIn(ctx); err != nil {
		return err
	}
	state, err := a.Reconcile(ctx)
	if err != nil {
		return err
	}
	trace := Trace{}
	t := tracer{auditFile: testnet.BaoAuditLog, host: state.Host, hasSecrets: a.HasSecrets()}
	if err := t.record(ctx, trace, activityCheckIn, a.CheckIn); err != nil {
		return err
	}
	renew := func(ctx context.Context) error {
		_, err := a.Renew(ctx, nil)
		return err
	}
	if err := t.record(ctx, trace, activityRenewal, renew); err != nil {
		return err
	}
	return json.NewEncoder(out).Encode(trace)
}
