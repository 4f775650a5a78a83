// SPDX-License-Identifier: Apache-2.0

package debian

import (
	"context"
	"crypto/x509"
	"encoding/pem"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/scenarios"
	"funlab.casa/omen/internal/testutil/wait"
)

// A Machine is a running Debian system, in a container or in a VM.
type Machine interface {
	// Run runs a command on the system and returns its combined stdout and stderr.
	Run(ctx context.Context, args ...string) ([]byte, error)
}

// A Host is a test fixture for a [Machine], which replaces the simulated host "auth" in a scenario.
// Its methods fail the test instead of returning errors.
type Host struct {
	Machine
	T            *testing.T
	Context      context.Context
	Env          *scenarios.Env
	AgentAddress string        // address at which the test reaches the Keylime agent
	Timeout      time.Duration // how long to wait for background activity on the machine
}

// NewHost runs the steps of [scenarios.ManualSteps] until the host is enrolled in OpenBao and
// Keylime runs on host spire. The caller must then create the machine and set the Machine field.
//
// When the test ends, NewHost logs the journals if the test has failed, and calls remove to destroy
// the machine.
func NewHost(ctx context.Context, t *testing.T, agentAddress string, timeout time.Duration, remove func() error) *Host {
	t.Helper()
	env := &scenarios.Env{}
	h := &Host{T: t, Context: ctx, Env: env, AgentAddress: agentAddress, Timeout: timeout}
	t.Cleanup(func() {
		if t.Failed() && h.Machine != nil {
			t.Log(h.AgentJournals())
			t.Log(env.Network.TailLogs(20))
		}
		must.OK(h.T, remove())
		must.OK(h.T, env.Close())
	})
	for _, step := range scenarios.ManualSteps()[:5] {
		if _, err := step.Run(ctx, env); err != nil {
			t.Fatalf("%s: %v", step.Name, err)
		}
	}
	return h
}

// MustRun runs a command on the host and returns its combined output. It fails the test if the
// command fails.
func (h *Host) MustRun(args ...string) string {
	h.T.Helper()
	output, err := h.Run(h.Context, args...)
	if err != nil {
		h.T.Fatalf("%v: %v\n%s", args, err, output)
	}
	return string(output)
}

// Output runs a command on the host and returns its combined output with surrounding whitespace
// removed. A failure is logged, but does not fail the test.
func (h *Host) Output(args ...string) string {
	h.T.Helper()
	output, err := h.Run(h.Context, args...)
	if err != nil {
		h.T.Logf("%v: %v", args, err)
	}
	return strings.TrimSpace(string(output))
}

// UnitProperty returns a property of a systemd unit.
func (h *Host) UnitProperty(unit, property string) string {
	h.T.Helper()
	return h.Output("systemctl", "show", "--value", "--property="+property, unit)
}

// CheckUnitStates checks the ActiveState and Result of systemd units. states maps each unit to the
// two expected values, for example "active success".
func (h *Host) CheckUnitStates(states map[string]string) {
	h.T.Helper()
	for unit, want := range states {
		if got := h.UnitProperty(unit, "ActiveState") + " " + h.UnitProperty(unit, "Result"); got != want {
			h.T.Errorf("%s is %s, not %s", unit, got, want)
		}
	}
}

// Journal returns the messages that a unit has logged during the current boot.
func (h *Host) Journal(unit string) string {
	h.T.Helper()
	return h.Output("journalctl", "--no-pager", "-b", "-o", "cat", "-u", unit)
}

// AgentJournals returns the journals of omen-agent's units and the Keylime agent, for diagnosing a
// failed test.
func (h *Host) AgentJournals() string {
	return h.Output("journalctl", "--no-pager", "-b", "-o", "short-monotonic", "-u", AgentService, "-u", UnsealService, "-u", KeylimeAgentService)
}

// UnitTimestamp returns a monotonic timestamp property of a unit, as the time since boot.
func (h *Host) UnitTimestamp(unit, property string) time.Duration {
	h.T.Helper()
	microseconds, err := strconv.ParseInt(h.UnitProperty(unit, property), 10, 64)
	must.OK(h.T, err)
	return time.Duration(microseconds) * time.Microsecond
}

// KeylimeStartDelay returns the time between the start of omen-agent and the start of the Keylime
// agent.
func (h *Host) KeylimeStartDelay() time.Duration {
	h.T.Helper()
	return h.UnitTimestamp(KeylimeAgentService, "ExecMainStartTimestampMonotonic") - h.UnitTimestamp(AgentService, "ExecMainStartTimestampMonotonic")
}

// KeylimeStartCount returns how many times the Keylime agent has started listening during the current
// boot.
func (h *Host) KeylimeStartCount() int {
	h.T.Helper()
	return strings.Count(h.Journal(KeylimeAgentService), "Listening on")
}

// CheckKeylimeStartCount checks that the Keylime agent has started n times, and that systemd never had
// to restart it automatically.
func (h *Host) CheckKeylimeStartCount(n int) {
	h.T.Helper()
	if got := h.KeylimeStartCount(); got != n {
		h.T.Errorf("Keylime's agent started %d times, not %d", got, n)
	}
	if restarts := h.UnitProperty(KeylimeAgentService, "NRestarts"); restarts != "0" {
		h.T.Errorf("systemd had to start it %s times again", restarts)
	}
}

// CheckUnsealedOffline checks that the Keylime agent's key was unsealed by [UnsealService], which
// has no network access.
func (h *Host) CheckUnsealedOffline() {
	h.T.Helper()
	journal := h.Journal(UnsealService)
	if !slices.ContainsFunc(strings.Split(journal, "\n"), func(line string) bool { return slices.Equal(strings.Fields(line), []string{"unsealed", "agent"}) }) {
		h.T.Errorf("unsealed: %s", journal)
	}
}

// InstalledCertificate returns the Keylime agent's leaf certificate from the current generation.
func (h *Host) InstalledCertificate() *x509.Certificate {
	h.T.Helper()
	text := h.Output("cat", "/var/lib/omen-agent/keylime/current/agent.crt")
	block, _ := pem.Decode([]byte(text))
	if block == nil {
		h.T.Fatalf("no certificate is installed: %s", text)
	}
	leaf, err := x509.ParseCertificate(block.Bytes)
	must.OK(h.T, err)
	return leaf
}

// WaitUntilServed waits until the Keylime agent serves the installed certificate, and returns that
// certificate.
func (h *Host) WaitUntilServed() *x509.Certificate {
	h.T.Helper()
	leaf := h.InstalledCertificate()
	h.poll(30*time.Second, func(ctx context.Context) error {
		served, err := h.Env.Network.ServedCertificate(ctx, h.AgentAddress)
		if err == nil && !served.Equal(leaf) {
			err = fmt.Errorf("serves %x, installed is %x", served.SerialNumber, leaf.SerialNumber)
		}
		return err
	})
	return leaf
}

// WaitForJournal waits until the unit's journal for the current boot contains text.
func (h *Host) WaitForJournal(unit, text string) {
	h.T.Helper()
	h.poll(h.Timeout, func(context.Context) error {
		if journal := h.Journal(unit); !strings.Contains(journal, text) {
			return fmt.Errorf("the journal of %s has no %q:\n%s", unit, text, journal)
		}
		return nil
	})
}

// WaitForNewCertificate waits until a certificate other than old is installed and served, and
// returns it.
func (h *Host) WaitForNewCertificate(old *x509.Certificate, timeout time.Duration) *x509.Certificate {
	h.T.Helper()
	h.poll(timeout, func(context.Context) error {
		if h.InstalledCertificate().Equal(old) {
			return fmt.Errorf("%x is still installed", old.SerialNumber)
		}
		return nil
	})
	return h.WaitUntilServed()
}

func (h *Host) poll(timeout time.Duration, attempt func(context.Context) error) {
	h.T.Helper()
	ctx, cancel := context.WithTimeout(h.Context, timeout)
	defer cancel()
	must.OK(h.T, wait.Poll(ctx, attempt))
}
