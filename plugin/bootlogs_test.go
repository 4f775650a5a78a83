// SPDX-License-Identifier: Apache-2.0

package plugin

import (
	"encoding/json"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/openbao/openbao/sdk/v2/logical"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/attest/eventlog"
	prover "funlab.casa/omen/attest/host"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/testenv"
	"funlab.casa/omen/tpmsim"
)

// recordedLog is the event log of a real machine, with the expected values from facts.json.
type recordedLog struct {
	name string
	raw  []byte

	PCRs       map[string]string `json:"pcrs"`
	SecureBoot string            `json:"secure_boot"`
	Components []string          `json:"components"` // each in the format "PCR digest name"
}

// recordedLogs returns all recorded logs that have SHA-256 digests.
func recordedLogs(t *testing.T) []*recordedLog {
	t.Helper()
	const testdata = "../attest/eventlog/testdata"
	text, err := os.ReadFile(filepath.Join(testdata, "facts.json"))
	must.OK(t, err)
	facts := map[string]*recordedLog{}
	must.OK(t, json.Unmarshal(text, &facts))
	paths, err := filepath.Glob(filepath.Join(testdata, "logs", "*.bin"))
	must.OK(t, err)
	var logs []*recordedLog
	for _, path := range paths {
		raw, err := os.ReadFile(path)
		must.OK(t, err)
		if _, err := eventlog.Parse(raw, "sha256"); err != nil {
			continue
		}
		name := strings.TrimSuffix(filepath.Base(path), ".bin")
		r := facts[name+"/sha256"]
		if r == nil {
			t.Fatalf("no facts about %s", name)
		}
		r.name = name
		r.raw = raw
		logs = append(logs, r)
	}
	if len(logs) != 15 {
		t.Fatalf("%d logs with SHA-256, want 15", len(logs))
	}
	return logs
}

// realBootFixture is a mount with one host, whose software TPM replays recorded event logs.
type realBootFixture struct {
	*testMount
	tpm *tpmsim.TPM
	dir string // holds the host's event log and state
}

// TestBootPolicyWithRealEventLogs replays each recorded log into a software TPM, promotes that
// state to a baseline, and switches from monitor to enforce. It then boots the log of another
// machine, which must be rejected.
func TestBootPolicyWithRealEventLogs(t *testing.T) {
	testenv.Require(t, testenv.Swtpm())
	logs := recordedLogs(t)
	for i, log := range logs {
		other := logs[(i+1)%len(logs)]
		t.Run(log.name, func(t *testing.T) {
			f := &realBootFixture{testMount: newTestMount(t, testStorages(t)["transactional"], "mount-1"), tpm: tpmsim.Device(t, 0), dir: t.TempDir()}
			f.write("config", map[string]any{"virtual_roots": string(tpmsim.TestCA(t).PEM()), "audiences": testAudience})
			f.write("role/boot", map[string]any{
				"way_in": "allow-list", "ek_classes": "virtual", "pcrs": "0,1,2,3,4,5,6,7,8,9", "baselines": "fleet",
				"pcr_values": "monitor", "secure_boot": "monitor", "secure_boot_keys": "monitor", "boot_components": "monitor",
			})
			f.monitorAndPromote(log)
			f.enforceChecks(log)
			f.checkForeignBootRejected(log, other)
		})
	}
}

// boot replays an event log into the TPM and opens a prover for it.
func (f *realBootFixture) boot(log *recordedLog) *prover.Prover {
	f.t.Helper()
	must.OK(f.t, f.tpm.Replay(log.raw))
	must.OK(f.t, os.WriteFile(filepath.Join(f.dir, "event-log"), log.raw, 0o600))
	return f.openProver()
}

// openProver opens a prover with the event log of the last boot.
func (f *realBootFixture) openProver() *prover.Prover {
	f.t.Helper()
	path := filepath.Join(f.dir, "event-log")
	p, err := prover.Open(f.t.Context(), prover.Config{Device: f.tpm.Device(), EventLog: path, StateDir: f.dir})
	must.OK(f.t, err)
	return p
}

// tryLogin logs in as omen-agent does, sending the PCR values and the event log only if the server
// requests them.
func (f *realBootFixture) tryLogin(p *prover.Prover) (auth *logical.Auth, logRequested bool, err error) {
	f.t.Helper()
	attempt := func(sendMeasurements bool) (*logical.Auth, error) {
		request, err := p.Request(f.t.Context(), "boot")
		must.OK(f.t, err)
		c, err := f.challenge(*request)
		must.OK(f.t, err)
		login, err := p.Login(f.t.Context(), prover.Claim{Role: "boot", Audience: testAudience, Measurements: sendMeasurements}, &c)
		must.OK(f.t, err)
		return f.login(*login)
	}
	auth, err = attempt(false)
	if ruleOf(err) != attest.RuleEventLogNeeded {
		return auth, false, err
	}
	auth, err = attempt(true)
	return auth, true, err
}

// mustLogin logs in, and checks the token's boot status and whether the server requested the event
// log.
func (f *realBootFixture) mustLogin(p *prover.Prover, boot string, logRequested bool) {
	f.t.Helper()
	auth, gotLogRequested, err := f.tryLogin(p)
	must.OK(f.t, err)
	if auth.Metadata["boot"] != boot || gotLogRequested != logRequested {
		f.t.Errorf("boot %s, event log requested: %v; want %s, %v", auth.Metadata["boot"], gotLogRequested, boot, logRequested)
	}
}

// monitorAndPromote logs the host in while the baseline is still empty, and then promotes the state
// from its verdict.
func (f *realBootFixture) monitorAndPromote(log *recordedLog) {
	f.t.Helper()
	p := f.boot(log)
	defer func() { must.OK(f.t, p.Close()) }()
	_, err := p.Request(f.t.Context(), "boot")
	must.OK(f.t, err)
	f.write("host/spire", map[string]any{"tpm_ids": string(p.TPMID()), "roles": "boot"})
	f.mustLogin(p, bootMonitored, true)
	v := f.readVerdict("spire", "boot")
	f.wantStateMatches(v, log)
	want := []string{"pcr-values", "secure-boot", "secure-boot-keys", "boot-components"}
	if log.SecureBoot == "on" {
		want = slices.Delete(want, 1, 2)
	}
	if !v.Accepted || !slices.Equal(v.WouldRefuse, want) {
		f.t.Errorf("accepted %v, would refuse %v, want %v", v.Accepted, v.WouldRefuse, want)
	}
	promotion := map[string]any{"host": "spire", "role": "boot", "state_id": strings.Repeat("0", 64)}
	f.wantUserError(logical.UpdateOperation, "baseline/fleet/promote", promotion)
	promotion["state_id"] = v.StateID
	f.write("baseline/fleet/promote", promotion)
}

// wantStateMatches compares the state in a verdict with the expected values of the log.
func (f *realBootFixture) wantStateMatches(v *verdictResponse, log *recordedLog) {
	f.t.Helper()
	if string(v.State.SecureBoot) != log.SecureBoot || !v.State.Log || len(v.State.Components) != len(log.Components) {
		f.t.Errorf("state %+v, want Secure Boot %s and components %v", v.State, log.SecureBoot, log.Components)
	}
	for pcr := range 8 {
		if got, want := v.State.Values[pcr], log.PCRs[string(rune('0'+pcr))]; got != want {
			f.t.Errorf("PCR %d is %s, want %s", pcr, got, want)
		}
	}
	for i, c := range v.State.Components {
		if want := log.Components[i]; !strings.Contains(want, c.Digest) || !strings.HasSuffix(want, " "+c.Name) {
			f.t.Errorf("component %+v, want %s", c, want)
		}
	}
}

// enforceChecks switches the checks to enforce mode and verifies that the host can still log in.
// The Secure Boot check stays in monitor mode for a machine without Secure Boot.
func (f *realBootFixture) enforceChecks(log *recordedLog) {
	f.t.Helper()
	modes := map[string]any{"pcr_values": "enforce", "secure_boot_keys": "enforce", "boot_components": "enforce"}
	if log.SecureBoot == "on" {
		modes["secure_boot"] = "enforce"
	}
	f.write("role/boot", modes)
	p, err := prover.Open(f.t.Context(), prover.Config{Device: f.tpm.Device(), EventLog: filepath.Join(f.dir, "event-log"), StateDir: f.dir})
	must.OK(f.t, err)
	defer func() { must.OK(f.t, p.Close()) }()
	f.mustLogin(p, bootAccepted, true)
	before := f.snapshot()
	f.mustLogin(p, bootAccepted, false)
	if !maps.Equal(before, f.snapshot()) {
		f.t.Error("a login with nothing new was written")
	}
}

// checkForeignBootRejected boots the host with another machine's event log. It checks that the
// login is rejected and that the verdict names the unknown software. The host must be accepted
// again after it boots with its own log.
func (f *realBootFixture) checkForeignBootRejected(log, other *recordedLog) {
	f.t.Helper()
	p := f.boot(other)
	_, logRequested, err := f.tryLogin(p)
	must.OK(f.t, p.Close())
	wantRefusal(f.t, err, attest.RuleBootPolicy)
	if !logRequested {
		f.t.Error("rejected without requesting the event log")
	}
	v := f.readVerdict("spire", "boot")
	f.wantStateMatches(v, other)
	if v.Accepted {
		f.t.Error("the verdict says accepted")
	}
	f.wantUnknownComponentsNamed(v, log, other)

	p = f.boot(log)
	defer func() { must.OK(f.t, p.Close()) }()
	f.mustLogin(p, bootAccepted, true)
	if !f.readVerdict("spire", "boot").Accepted {
		f.t.Error("the verdict still shows the refused boot")
	}
}

// wantUnknownComponentsNamed checks that the verdict lists each component that is missing from the
// baseline, with its PCR, event, name and digest.
func (f *realBootFixture) wantUnknownComponentsNamed(v *verdictResponse, log, other *recordedLog) {
	f.t.Helper()
	unknownCount := 0
	for i, c := range v.State.Components {
		if slices.ContainsFunc(log.Components, func(known string) bool { return strings.Contains(known, c.Digest) }) {
			continue
		}
		unknownCount++
		found := slices.ContainsFunc(v.Findings, func(fi finding) bool {
			return fi.Check == "boot-components" && fi.PCR != nil && *fi.PCR == c.PCR && fi.Event == c.Event && fi.Event > 0 &&
				fi.Component == c.Name && strings.HasPrefix(fi.Text, "PCR ") && strings.Contains(fi.Text, c.Name) &&
				strings.Contains(fi.Text, c.Digest[:12])
		})
		if !found {
			f.t.Errorf("nothing names %s: %+v", other.Components[i], v.Findings)
		}
	}
	if unknownCount == 0 {
		f.t.Errorf("%s has no component that %s has not", other.name, log.name)
	}
	if !slices.ContainsFunc(v.Findings, func(fi finding) bool {
		return fi.Check == "pcr-values" && strings.Contains(fi.Text, "the closest is the entry from spire")
	}) {
		f.t.Errorf("no finding names the closest baseline entry: %+v", v.Findings)
	}
}
