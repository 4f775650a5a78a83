// SPDX-License-Identifier: Apache-2.0

package polling

import (
	"context"
	"encoding/json"
	"fmt"
	"strings"
	"time"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/internal/testutil/attacker"
	"funlab.casa/omen/internal/testutil/testnet"
)

const (
	verifierName = "verifier.keylime." + testnet.Domain
	policyName   = "base"

	spireTable = `server = "` + testnet.BaoAddress + `"
[host.spire]
address    = "` + testnet.SpireIP + `"
verifier   = ["` + verifierName + `"]
registrar  = ["registrar.keylime.` + testnet.Domain + `"]
tenant     = ["tenant.keylime.` + testnet.Domain + `"]
quarantine = true
`
	pushHostTable = "[host.web%d]\ntpm = %q\npush_agent = true\nattest = \"" + policyName + "\"\n"
	pullHostTable = "[host.web%d]\ntpm = %q\naddress = %q\nagent = \"web%[1]d.example.test\"\nattest = true\n"

	// rareQuotes is a quote_interval that keeps the verifier from timing out agents that never send evidence.
	rareQuotes = time.Hour
	// defaultQuoteInterval and defaultPollInterval are the defaults of Keylime and of omen-agent.
	defaultQuoteInterval = 2 * time.Second
	defaultPollInterval  = time.Minute

	// tenantDropIn accepts the signatures of the simulated TPMs.
	tenantDropIn = "[tenant]\naccept_tpm_signing_algs = ['ecdsa', 'rsassa']\n"

	runtimePolicy = `{"meta": {"version": 1, "generator": 3}, "release": 0, "digests": {}, "excludes": [], "keyrings": {},
		"ima": {"ignored_keyrings": [], "log_hash_alg": "sha1", "dm_policy": null}, "ima-buf": {}, "verification-keys": ""}`
)

// A fleet consists of host spire, which runs OpenBao and Keylime, and the TPMs of the attested
// hosts.
type fleet struct {
	network          *testnet.Network
	spire            *testnet.Host
	operator         *testnet.Operator
	agents           int
	mode             Mode
	agentCertificate string // PEM; empty in push mode
	tpms             []*attacker.TPM
	pullAgents       []*pullAgent
	quoteInterval    time.Duration
	mirror           *mirror // nil without attest_programs
}

// newFleet returns a fleet whose hosts have logged in to OpenBao and registered with Keylime.
func newFleet(ctx context.Context, w *testnet.Network, agents int, mode Mode, quoteInterval time.Duration) (*fleet, error) {
	operator, err := w.NewOperator(ctx)
	if err != nil {
		return nil, err
	}
	f := &fleet{network: w, spire: w.Host(testnet.Spire), operator: operator, agents: agents, mode: mode, quoteInterval: quoteInterval}
	if err := runSteps(ctx, f.createTPMs, f.installKeylime, f.apply, f.logIn, f.startPullAgents, f.register); err != nil {
		return nil, err
	}
	return f, f.spire.StoreRuntimePolicy(ctx, policyName, []byte(runtimePolicy))
}

func runSteps(ctx context.Context, steps ...func(context.Context) error) error {
	for _, step := range steps {
		if err := step(ctx); err != nil {
			return err
		}
	}
	return nil
}

// run runs a command as the operator, and returns its output.
func (f *fleet) run(ctx context.Context, command string) (string, error) {
	result, err := f.operator.Run(ctx, command)
	if err == nil && result.Code != 0 {
		err = result.ExitCodeError(f.spire, 0)
	}
	return result.Stdout, err
}

func (f *fleet) createTPMs(context.Context) error {
	vendor, err := attacker.NewVendor(attacker.P256)
	if err != nil {
		return err
	}
	for range f.agents {
		tpm, err := attacker.NewTPMWithLoginKey(vendor, attacker.P256)
		if err != nil {
			return err
		}
		f.tpms = append(f.tpms, tpm)
	}
	return f.operator.WriteFile("fleet-vendor.pem", vendor.PEM())
}

func (f *fleet) installKeylime(ctx context.Context) error {
	if err := f.network.InstallStockKeylime(ctx, f.spire, testnet.Verifier, testnet.Registrar, testnet.Tenant); err != nil {
		return err
	}
	verifierDropIn := fmt.Appendf(nil, "[verifier]\nquote_interval = %.0f\n", f.quoteInterval.Seconds())
	if err := f.spire.WriteFile("/etc/keylime/verifier.conf.d/10-bench.conf", verifierDropIn, 0o644); err != nil {
		return err
	}
	if err := f.spire.WriteFile("/etc/keylime/tenant.conf.d/10-bench.conf", []byte(tenantDropIn), 0o644); err != nil {
		return err
	}
	return f.spire.WriteLocalConfig(testnet.SpireCertificates())
}

// apply sets up OpenBao, enrols all hosts, and joins host spire to the fleet.
func (f *fleet) apply(ctx context.Context) error {
	var file strings.Builder
	file.WriteString(spireTable)
	for i, tpm := range f.tpms {
		id, err := tpm.ID()
		if err != nil {
			return err
		}
		if f.mode == Pull {
			fmt.Fprintf(&file, pullHostTable, i, id, agentIP(i))
		} else {
			fmt.Fprintf(&file, pushHostTable, i, id)
		}
	}
	if err := f.operator.WriteFile("fleet.toml", file.String()); err != nil {
		return err
	}
	if _, err := f.run(ctx, "cat fleet-vendor.pem >>"+testnet.VendorFile+" && omen init --yes --virtual-roots "+testnet.VendorFile); err != nil {
		return err
	}
	if err := f.network.LoadCAs(ctx); err != nil {
		return err
	}
	_, err := f.run(ctx, "omen apply --yes")
	return err
}

// logIn logs each host in once, which proves its TPM to OpenBao.
func (f *fleet) logIn(ctx context.Context) error {
	const mount, role = "auth/tpm", "omen" // the defaults of "omen init"
	ca, err := f.spire.ReadFile(testnet.BaoCAFile)
	if err != nil {
		return err
	}
	server, err := attacker.NewHTTP("https://"+f.spire.IP+":8200", "", mount, ca)
	if err != nil {
		return err
	}
	audience, err := attest.Audience(testnet.BaoAddress, "", mount)
	if err != nil {
		return err
	}
	for i, tpm := range f.tpms {
		response, err := tpm.Attest(ctx, server, attacker.Login{Role: role, Audience: audience})
		if err != nil {
			return err
		}
		if !response.HasToken() {
			return fmt.Errorf("web%d cannot log in: %s", i, response.Rule())
		}
	}
	return nil
}

// attestAll waits until the controller has added every agent to the verifier, and marks the agents
// as passing. It returns the total duration, in seconds, of the polls during which the agents were
// added.
func (f *fleet) attestAll(ctx context.Context) (seconds float64, err error) {
	c, err := startController(f.spire, time.Second)
	if err != nil {
		return 0, err
	}
	maxPolls := 20 + f.agents/10 // the controller adds about 30 agents per poll
	stalledPolls := 0
	for added, polls := 0, 0; added < f.agents; polls++ {
		if polls == maxPolls || stalledPolls == 20 {
			return 0, fmt.Errorf("the controller has added only %d agents in %d polls: %w", added, polls, f.checkAttested(ctx))
		}
		poll, err := c.nextPoll(ctx)
		if err != nil {
			return 0, err
		}
		before := added
		if added, err = f.markPassing(ctx); err != nil {
			return 0, err
		}
		seconds += poll.Duration.Seconds()
		if added == before {
			stalledPolls++
		}
	}
	// Wait for two polls, because the first may have started before the last agent was marked.
	for range 2 {
		if _, err := c.nextPoll(ctx); err != nil {
			return 0, err
		}
	}
	if err := f.checkAttested(ctx); err != nil {
		return 0, err
	}
	return seconds, c.process.Stop(time.Minute)
}

// checkAttested returns an error unless "omen hosts" shows every host except spire as attested.
func (f *fleet) checkAttested(ctx context.Context) error {
	output, err := f.run(ctx, "omen hosts --output json")
	if err != nil {
		return err
	}
	var hosts []struct {
		Name    string
		Keylime struct{ State, Detail string }
	}
	if err := json.Unmarshal([]byte(output), &hosts); err != nil {
		return fmt.Errorf("omen hosts: %w", err)
	}
	if len(hosts) <= f.agents {
		return fmt.Errorf("omen hosts lists %d hosts", len(hosts))
	}
	for _, h := range hosts {
		if h.Name != testnet.Spire && h.Keylime.State != "attested" {
			return fmt.Errorf("%s is not attested: %+v", h.Name, h.Keylime)
		}
	}
	return nil
}
