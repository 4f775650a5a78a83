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

// A Machine is a Debian that runs, in a container or on a computer.
type Machine interface {
	// Run runs a command in it and returns what that says on both outputs.
	Run(ctx context.Context, args ...string) ([]byte, error)
}

// A Host is the host auth of a story, on a machine. Its methods fail the test where the
// machine is not as they want it.
type Host struct {
	Machine
	T        *testing.T
	Context  context.Context
	Story    *scenarios.Story
	Port     string        // where a test reaches the port of Keylime's agent
	Patience time.Duration // for what a machine does by itself
}

// NewHost tells the story until OpenBao knows the host and Keylime runs on spire; the
// host's Machine is the caller's to make. When the test ends, remove takes that away; of
// a test that failed it is shown what was said.
func NewHost(ctx context.Context, t *testing.T, agentAddress string, timeout time.Duration, remove func() error) *Host {
	t.Helper()
	env := &scenarios.Story{}
	h := &Host{T: t, Context: ctx, Story: env, Port: agentAddress, Patience: timeout}
	t.Cleanup(func() {
		if t.Failed() && h.Machine != nil {
			t.Log(h.Words())
			t.Log(env.World.Logs(20))
		}
		must.OK(h.T, remove())
		must.OK(h.T, env.Close())
	})
	for _, step := range scenarios.Steps()[:5] {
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

// Inside is what a command says inside.
func (h *Host) Inside(args ...string) string {
	h.T.Helper()
	output, err := h.Run(h.Context, args...)
	if err != nil {
		h.T.Logf("%v: %v", args, err)
	}
	return strings.TrimSpace(string(output))
}

// Show is a property of a unit.
func (h *Host) Show(unit, property string) string {
	h.T.Helper()
	return h.Inside("systemctl", "show", "--value", "--property="+property, unit)
}

// Expect wants units in these states: "active success".
func (h *Host) Expect(states map[string]string) {
	h.T.Helper()
	for unit, want := range states {
		if got := h.Show(unit, "ActiveState") + " " + h.Show(unit, "Result"); got != want {
			h.T.Errorf("%s is %s, not %s", unit, got, want)
		}
	}
}

// Journal is what a unit has said in this boot.
func (h *Host) Journal(unit string) string {
	h.T.Helper()
	return h.Inside("journalctl", "--no-pager", "-b", "-o", "cat", "-u", unit)
}

// Words are the journals of the units, for a person who wants to know what went wrong.
func (h *Host) Words() string {
	return h.Inside("journalctl", "--no-pager", "-b", "-o", "short-monotonic", "-u", AgentService, "-u", UnsealService, "-u", KeylimeAgent)
}

// Moment is a property of a unit that is a time since the boot.
func (h *Host) Moment(unit, property string) time.Duration {
	h.T.Helper()
	microseconds, err := strconv.ParseInt(h.Show(unit, property), 10, 64)
	must.OK(h.T, err)
	return time.Duration(microseconds) * time.Microsecond
}

// Held is for how long the service was held back by the agent.
func (h *Host) Held() time.Duration {
	h.T.Helper()
	return h.Moment(KeylimeAgent, "ExecMainStartTimestampMonotonic") - h.Moment(AgentService, "ExecMainStartTimestampMonotonic")
}

// Starts counts how often the service began to listen in this boot.
func (h *Host) Starts() int {
	h.T.Helper()
	return strings.Count(h.Journal(KeylimeAgent), "Listening on")
}

// WantStarts wants that many, and none of them systemd's second try.
func (h *Host) WantStarts(n int) {
	h.T.Helper()
	if got := h.Starts(); got != n {
		h.T.Errorf("Keylime's agent started %d times, not %d", got, n)
	}
	if restarts := h.Show(KeylimeAgent, "NRestarts"); restarts != "0" {
		h.T.Errorf("systemd had to start it %s times again", restarts)
	}
}

// WantUnsealedOffline wants the unit that has no network to have given the key out.
func (h *Host) WantUnsealedOffline() {
	h.T.Helper()
	journal := h.Journal(UnsealService)
	if !slices.ContainsFunc(strings.Split(journal, "\n"), func(line string) bool { return slices.Equal(strings.Fields(line), []string{"unsealed", "agent"}) }) {
		h.T.Errorf("unsealed: %s", journal)
	}
}

// Installed is the leaf on the disk.
func (h *Host) Installed() *x509.Certificate {
	h.T.Helper()
	text := h.Inside("cat", "/var/lib/omen-agent/keylime/current/agent.crt")
	block, _ := pem.Decode([]byte(text))
	if block == nil {
		h.T.Fatalf("no certificate is installed: %s", text)
	}
	leaf, err := x509.ParseCertificate(block.Bytes)
	must.OK(h.T, err)
	return leaf
}

// WantServed wants the installed certificate on the wire, and returns it.
func (h *Host) WantServed() *x509.Certificate {
	h.T.Helper()
	leaf := h.Installed()
	h.poll(30*time.Second, func(ctx context.Context) error {
		served, err := h.Story.World.Served(ctx, h.Port)
		if err == nil && !served.Equal(leaf) {
			err = fmt.Errorf("serves %x, installed is %x", served.SerialNumber, leaf.SerialNumber)
		}
		return err
	})
	return leaf
}

// Await waits until the journal of a unit, of this boot, holds a text.
func (h *Host) Await(unit, text string) {
	h.T.Helper()
	h.poll(h.Patience, func(context.Context) error {
		if journal := h.Journal(unit); !strings.Contains(journal, text) {
			return fmt.Errorf("the journal of %s has no %q:\n%s", unit, text, journal)
		}
		return nil
	})
}

// AwaitAnother waits until a certificate is installed that is not this one, and is served.
func (h *Host) AwaitAnother(old *x509.Certificate, timeout time.Duration) *x509.Certificate {
	h.T.Helper()
	h.poll(timeout, func(context.Context) error {
		if h.Installed().Equal(old) {
			return fmt.Errorf("%x is still installed", old.SerialNumber)
		}
		return nil
	})
	return h.WantServed()
}

func (h *Host) poll(timeout time.Duration, attempt func(context.Context) error) {
	h.T.Helper()
	ctx, cancel := context.WithTimeout(h.Context, timeout)
	defer cancel()
	must.OK(h.T, wait.Poll(ctx, attempt))
}
