// SPDX-License-Identifier: Apache-2.0

package install

import (
	"fmt"
	"testing"

	"funlab.casa/omen/internal/install/generation"
	"funlab.casa/omen/internal/keylime"
	"funlab.casa/omen/internal/system/service"
	"funlab.casa/omen/internal/testutil/must"
)

const tenantDropIn = "etc/keylime/tenant.conf.d/50-omen.conf"

func (h *testHost) renewRegistrarAnd(others ...Item) {
	h.t.Helper()
	must.OK(h.t, h.renew(append(others, h.item("registrar", keylime.Registrar))...))
}

func (h *testHost) checkHasKeyPair(name string, want bool) {
	h.t.Helper()
	for _, dir := range []string{keylimeLiveDir, keylimeCurrentDir} {
		h.checkExists(dir+"/"+name+".crt", want)
		h.checkExists(dir+"/"+name+".key", want)
	}
}

func TestFormerTenantIsRemovedUntilRollback(t *testing.T) {
	t.Parallel()
	h := newTestHost(t)
	tenant := withSealedKey(h.item("admin", keylime.Tenant))
	h.mkdir("run")
	check := func(installed bool, wantOwner int) {
		t.Helper()
		h.checkHasKeyPair("registrar", true)
		h.checkHasKeyPair("admin", installed)
		h.checkExists(keylimeCurrentDir+"/admin.sealed", installed)
		h.checkExists(tenantDropIn, installed)
		for _, key := range []string{keylimeRunDir + "/%s/admin.key", "var/lib/omen-agent/keylime/%s/admin.sealed"} {
			if _, owner := h.modeAndOwner(fmt.Sprintf(key, generation.NameOf(1))); owner != wantOwner {
				t.Errorf("%s belongs to user %d, want %d", key, owner, wantOwner)
			}
		}
	}
	h.renewRegistrarAnd(tenant)
	h.renewRegistrarAnd()
	check(false, 0)

	back := Order{Installer: h.installer, Items: withoutPEM([]Item{tenant, h.item("registrar", keylime.Registrar)}), Back: true}
	deliveries := must.Get(Deliver(t.Context(), []Order{back}, func(Stage) {}))(t)
	must.OK(t, deliveries[0].Err)
	check(true, serviceUID)

	h.installAndRollBack(func() {}, h.item("registrar", keylime.Registrar))
	check(true, serviceUID)
}

func TestFormerTenantGetsOriginalFilesBack(t *testing.T) {
	t.Parallel()
	h := newTestHost(t)
	const settings = "[tenant]\nclient_cert = tenant.crt\n"
	original := h.item("tenant", keylime.Tenant)
	h.write("etc/keylime/certs/tenant.crt", string(original.Chain), 0o644)
	h.write("etc/keylime/certs/tenant.key", string(original.Key), 0o600)
	h.write("etc/keylime/certs/tenant.txt", "notes", 0o600)
	h.write(tenantDropIn, settings, 0o644)
	h.renewRegistrarAnd(h.item("tenant", keylime.Tenant))
	h.renewRegistrarAnd()
	if h.read(keylimeLiveDir+"/tenant.key") != string(original.Key) || h.read(tenantDropIn) != settings {
		t.Error("the original files were not restored")
	}
	h.checkExists(keylimeLiveDir+"/tenant.txt", true)
	if _, owner := h.modeAndOwner("var/lib/omen-agent/keylime/" + generation.NameOf(1) + "/tenant.key"); owner != 0 {
		t.Errorf("the previous key belongs to user %d", owner)
	}
}

func TestFormerTenantKeepsFilesThatMayBeNeeded(t *testing.T) {
	for name, change := range map[string]func(*testHost){
		"another component uses them": func(h *testHost) {
			h.write("etc/keylime/verifier.conf", "[verifier]\nclient_key = /etc/keylime/certs/tenant.key\n", 0o644)
		},
		"unreadable configuration": func(h *testHost) { h.write("etc/keylime/agent.conf", "[agent\n", 0o644) },
		"the operator's drop-in":   func(h *testHost) { h.write(tenantDropIn, "[tenant]\nclient_cert = tenant.crt\n", 0o644) },
		"lost original":            func(h *testHost) { h.remove("var/lib/omen-agent/keylime/" + generation.NameOf(0) + "/tenant.key") },
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			h := newTestHost(t)
			h.write("etc/keylime/certs/tenant.key", "original", 0o600)
			h.renewRegistrarAnd(h.item("tenant", keylime.Tenant))
			change(h)
			h.renewRegistrarAnd()
			h.checkHasKeyPair("tenant", true)
			h.checkExists(tenantDropIn, true)
		})
	}
}

// The last renewal finds files that an earlier one has carried over, as older releases always did.
func TestFormerVerifierIsRemovedOnceItHasStopped(t *testing.T) {
	t.Parallel()
	h := newTestHost(t)
	h.write("etc/keylime/verifier.conf", fmt.Sprintf("[verifier]\nport = %d\n", h.port(keylime.Verifier)), 0o644)
	h.renewRegistrarAnd(h.item("verifier", keylime.Verifier), h.item("verifier-client", keylime.VerifierClient))
	for _, isRunning := range []bool{true, false} {
		h.renewRegistrarAnd()
		h.checkHasKeyPair("verifier", isRunning)
		h.checkHasKeyPair("verifier-client", isRunning)
		h.checkExists("etc/keylime/verifier.conf.d/50-omen.conf", isRunning)
		h.stopAll()
	}
}

func TestFormerServiceMustBeKnownToBeStopped(t *testing.T) {
	f := newServiceFixture(t)
	f.svc.address = ""
	for aliveErr, mayRun := range map[error]bool{nil: true, errController: true, service.ErrNotRunning: false} {
		f.aliveErr = aliveErr
		checkFailed(t, checkServiceStopped(t.Context(), f.svc), mayRun)
	}
}

func TestFormerTenantKeepsFilesOfRecreatedDirectory(t *testing.T) {
	t.Parallel()
	h := newTestHost(t)
	h.renewRegistrarAnd(h.item("tenant", keylime.Tenant))
	h.remove("etc/keylime/certs")
	h.write("etc/keylime/certs/tenant.key", "the operator's", 0o600)
	for range 2 {
		h.renewRegistrarAnd()
		h.checkContent(keylimeLiveDir+"/tenant.key", "the operator's")
	}
}

func TestFormerTenantLeavesSiteKeyPair(t *testing.T) {
	t.Parallel()
	h := newTestHost(t)
	h.renewRegistrarAnd(h.tenantItem())
	own := h.tenantItem()
	h.replace(keylimeLiveDir+"/tenant.key", string(own.Key))
	h.replace(keylimeLiveDir+"/tenant.crt", string(own.Chain))
	h.renewRegistrarAnd()
	h.checkExists(keylimeCurrentDir+"/tenant.key", false)
	h.checkContent(keylimeLiveDir+"/tenant.key", string(own.Key))
	h.checkContent(keylimeLiveDir+"/tenant.crt", string(own.Chain))
}

func TestPushAgentRemovesFilesOfPullAgentUntilRollback(t *testing.T) {
	t.Parallel()
	h := newTestHost(t)
	pull := h.item("agent", keylime.Agent)
	pull.AgentVersion = "0.2.9"
	must.OK(t, h.renew(pull))
	push := h.pushAgentItem(h.ca.RootPEM)

	h.installAndRollBack(func() {}, push)
	h.checkHasKeyPair("agent", true)

	for range 2 {
		h.renewAndListRestarts(push)
		h.checkHasKeyPair("agent", false)
		h.checkExists(keylimeLiveDir+"/"+keylime.RootFile, true)
		h.checkExists("etc/keylime/agent.conf.d/50-omen.conf", true)
	}
}
