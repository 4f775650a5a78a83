// SPDX-License-Identifier: Apache-2.0

package install

import (
	"errors"
	"os"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"funlab.casa/omen/internal/keylime"
	"funlab.casa/omen/internal/system/service"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/testca"
)

func (h *testHost) pushAgentItem(root []byte) Item {
	h.t.Helper()
	return Item{
		Name: "push-agent", Profile: keylime.PushAgent, CA: root,
		Service: Service{
			Start:   []string{h.fakeProgram("keylime_push_model_agent"), "-idle"},
			PIDFile: "/run/keylime_push_model_agent.pid", Log: "/var/log/keylime_push_model_agent.log",
		},
	}
}

// renewAndListRestarts installs items and returns the profiles of the services that were restarted.
func (h *testHost) renewAndListRestarts(items ...Item) []string {
	h.t.Helper()
	d := h.deliver(h.order(items...))
	must.OK(h.t, d.Err)
	return d.Services
}

// A push agent gets a single root certificate, and no certificate or key of its own. It must be
// restarted only if that root changes.
func TestPushAgentRestartsOnRootChange(t *testing.T) {
	t.Parallel()
	h := newTestHost(t)
	next := testca.New(t, "next")
	if got := h.renewAndListRestarts(h.pushAgentItem(h.ca.RootPEM)); !cmp.Equal(got, []string{keylime.PushAgent}) {
		t.Errorf("restarted: %v", got)
	}
	if got := h.read(keylimeLiveDir + "/root.crt"); got != string(h.ca.RootPEM) {
		t.Errorf("root.crt: %s", got)
	}
	for name := range h.snapshot(keylimeLiveDir + "/") {
		if strings.HasSuffix(name, ".key") || strings.HasSuffix(name, "push-agent.crt") {
			t.Errorf("%s of a host without certificate", name)
		}
	}
	if mode, uid := h.modeAndOwner("etc/keylime/agent.conf.d/50-omen.conf"); mode != 0o440 || uid != 0 {
		t.Errorf("drop-in: %o of %d", mode, uid)
	}
	if got := h.renewAndListRestarts(h.pushAgentItem(append(h.ca.RootPEM, next.RootPEM...))); len(got) > 0 {
		t.Errorf("a second root that is not read restarted %v", got)
	}
	if got := h.renewAndListRestarts(h.pushAgentItem(append(next.RootPEM, h.ca.RootPEM...))); !cmp.Equal(got, []string{keylime.PushAgent}) {
		t.Errorf("another first root restarted %v", got)
	}
	if got := h.read(keylimeLiveDir + "/root.crt"); got != string(next.RootPEM) {
		t.Errorf("root.crt: %s", got)
	}
	for _, finding := range h.installer.Verify(t.Context(), []Item{h.pushAgentItem(nil)}) {
		if finding.Err != nil {
			t.Errorf("%s: %v", finding.Check, finding.Err)
		}
	}
	must.OK(t, os.Remove(h.path(keylimeCurrentDir+"/root.crt")))
	if findings := h.installer.Verify(t.Context(), []Item{h.pushAgentItem(nil)}); len(findings) == 0 || findings[0].Err == nil {
		t.Errorf("without a root: %v", findings)
	}
}

func TestUnchangedPushAgentRestartsOnRequest(t *testing.T) {
	t.Parallel()
	h := newTestHost(t)
	item := h.pushAgentItem(h.ca.RootPEM)
	h.renewAndListRestarts(item)
	item.Restart = true
	if got := h.renewAndListRestarts(item); !cmp.Equal(got, []string{keylime.PushAgent}) {
		t.Errorf("restarted: %v", got)
	}
}

// TestPushAgentEarlyExitCausesRollback checks that an exit soon after the start is detected, even
// though a push agent has no port to probe.
func TestPushAgentEarlyExitCausesRollback(t *testing.T) {
	h := newTestHost(t)
	item := h.pushAgentItem(h.ca.RootPEM)
	item.Service.Start[1] = "-ends"
	if err := h.renew(item); !errors.Is(err, service.ErrNotRunning) {
		t.Errorf("got %v", err)
	}
	if _, err := os.Stat(h.path("etc/keylime/agent.conf.d/50-omen.conf")); err == nil {
		t.Error("the drop-in was not rolled back")
	}
}

func TestPushAgentRejectsIncompatibleItems(t *testing.T) {
	h := newTestHost(t)
	chain, key := h.ca.Issue(t, testca.LeafOptions{Name: "push.test"})
	withKeyPair := h.pushAgentItem(h.ca.RootPEM)
	withKeyPair.Chain, withKeyPair.Key = chain, key
	for name, items := range map[string][]Item{
		"with a tenant":         {h.pushAgentItem(h.ca.RootPEM), h.item("tenant", keylime.Tenant)},
		"a verifier's client":   {h.item("verifier", keylime.Verifier), h.item("verifier-client", keylime.VerifierClient), h.pushAgentItem(h.ca.RootPEM)},
		"another agent":         {h.pushAgentItem(h.ca.RootPEM), h.item("agent", keylime.Agent)},
		"a certificate":         {withKeyPair},
		"an intermediate as CA": {h.pushAgentItem(h.ca.Bundle())},
	} {
		if err := h.renew(items...); err == nil {
			t.Errorf("%s: installed", name)
		}
		if _, err := os.Stat(h.path("etc/keylime/certs")); err == nil {
			t.Errorf("%s: something is installed", name)
		}
	}
}
