// SPDX-License-Identifier: Apache-2.0

package compat_test

import (
	"context"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/testnet"
)

const eventLog = "/etc/omen-agent/event-log"

// theirs is where the services of the Keylime host have their files.
var theirs = []string{"/etc/keylime", "/etc/omen-web", "/etc/omen-chip"}

// upgrade boots the Keylime host with a later omen-agent, which is left to itself while
// OpenBao is away: whatever is due by the clock fails, and nothing else is.
func upgrade(ctx context.Context, t *testing.T, m *machine) {
	m.insert(ctx, t, "spire", eventLog)
	m.agent(ctx, t, "unseal")
	m.startServices(ctx, t)
	installed := append(slices.Clone(theirs), "/var/lib/omen-agent/keylime", "/var/lib/omen-agent/web", "/var/lib/omen-agent/chip")
	files, running := m.files(ctx, t, installed...), m.running(ctx, t)

	d := must.Get(m.StartDaemon(ctx))(t)
	must.OK(t, m.AwaitSaid(ctx, 30*time.Second, `msg="certificates valid until `)) // it has looked at everything
	must.Get(d.Terminate(ctx))(t)
	if err := m.Said("renewing early"); err == nil {
		t.Errorf("it renews because it is another version:\n%s", must.Get(m.ReadFile(testnet.RunLog))(t))
	}
	if diff := cmp.Diff(files, m.files(ctx, t, installed...)); diff != "" {
		t.Errorf("changed on disk (- before, + after):\n%s", diff)
	}
	if now := m.running(ctx, t); now != running {
		t.Errorf("services were %q, are %q", running, now)
	}
}

// settled is a host in peace: everything that people do with it goes on working.
func settled(ctx context.Context, t *testing.T, m *machine, known expected) {
	m.insert(ctx, t, "spire", eventLog)
	if what := lost(known.Status, any(m.agent(ctx, t, "status"))); what != "" {
		t.Errorf("status: %s", what)
	}
	if announced := must.Get(m.MustRunAgent(ctx, "announce", "--list"))(t).Stdout; !strings.Contains(announced, "2046-") {
		t.Errorf("announced states are %q", announced)
	}
	m.agent(ctx, t, "unseal")
	m.startServices(ctx, t)
	for _, command := range []string{
		"verify", "rollback", "rollback --certificate web", "rollback --certificate chip", "verify",
		"renew --certificate verifier", "renew", "verify",
	} {
		m.agent(ctx, t, strings.Fields(command)...)
	}
	m.leave(ctx, t, known)
}

// cutOff is the same host after the power went in the middle of an installation.
func cutOff(ctx context.Context, t *testing.T, m *machine, known expected) {
	m.insert(ctx, t, "spire-cut", eventLog+"-planned")
	must.Get(m.Must(ctx, "cp", eventLog+"-planned", eventLog))(t)
	if status := m.agent(ctx, t, "status"); status["unproven"] != true {
		t.Errorf("status does not say that an installation ended in the middle: %v", status)
	}
	m.agent(ctx, t, "unseal")
	m.startServices(ctx, t)
	if back := m.agent(ctx, t, "rollback")["generation"]; back != 5.0 {
		t.Errorf("back to generation %v, not to the one that was proven", back)
	}
	m.agent(ctx, t, "renew")
	if status := m.agent(ctx, t, "status"); status["unproven"] != nil {
		t.Errorf("not settled by a renewal: %v", status)
	}
	m.leave(ctx, t, known)
}

// leave uninstalls, after which the host is as people had set it up by hand.
func (m *machine) leave(ctx context.Context, t *testing.T, known expected) {
	t.Helper()
	m.agent(ctx, t, "uninstall")
	before := slices.Clone(known.ByHand)
	for at := range before {
		before[at] += "\n"
	}
	if diff := cmp.Diff(before, m.files(ctx, t, theirs...)); diff != "" {
		t.Errorf("uninstall leaves (- by hand, + now):\n%s", diff)
	}
	m.agent(ctx, t, "forget")
}
