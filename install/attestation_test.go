// SPDX-License-Identifier: Apache-2.0

package install

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"os"
	"strings"
	"testing"
	"time"

	"funlab.casa/omen/internal/keylime"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/util/errhint"
)

const (
	uuidFile    = "etc/keylime/agent.conf.d/" + keylime.UUIDFile
	agentDropIn = "etc/keylime/agent.conf.d/" + keylime.DropInFile
	registrarIP = "127.0.0.9"
)

// newAttestedHost returns a host with attestation settings and a registrar that accepts
// connections. It appends settings to the agent's main configuration file.
func newAttestedHost(t *testing.T, settings string) *testHost {
	t.Helper()
	h := newTestHost(t)
	registrar, err := net.Listen("tcp", registrarIP+":0")
	must.OK(t, err)
	t.Cleanup(func() { registrar.Close() })
	port := registrar.Addr().(*net.TCPAddr).Port
	h.write("etc/keylime/agent.conf", fmt.Sprintf("[agent]\nagent_data_path = \"\"\nregistrar_port = %d\n%s\n", port, settings), 0o644)
	h.installer.Attestation = keylime.Attestation{Registrar: registrarIP, Address: "192.0.2.3"}
	return h
}

func (h *testHost) derivesUUID() bool {
	_, err := os.Stat(h.path(uuidFile))
	return err == nil
}

func TestOnlyUnregisteredAgentGetsUUIDFromEK(t *testing.T) {
	t.Parallel()
	const remote = `registrar_ip = "192.0.2.1"`
	for name, tc := range map[string]struct {
		settings        string
		hasRun, listens bool
		want            bool
	}{
		"never started":                {settings: remote, want: true},
		"started without a registrar":  {hasRun: true, want: true},
		"started with a registrar":     {settings: remote, hasRun: true},
		"started with a local one":     {settings: `registrar_ip = "` + registrarIP + `"`, hasRun: true},
		"listening":                    {listens: true},
		"UUID set by an administrator": {settings: `uuid = "11111111-2222-3333-4444-555555555555"`},
	} {
		t.Run(name, func(t *testing.T) {
			h := newAttestedHost(t, tc.settings)
			if tc.hasRun {
				h.write("var/lib/keylime/agent_data.json", "{}", 0o600)
			}
			if tc.listens {
				h.startPlainAgent(recentAgentVersionJSON)
			}
			h.installAndCrash(h.agentItem("0.2.9"))
			if got := h.derivesUUID(); got != tc.want {
				t.Errorf("the UUID is derived from the EK: %v, want %v", got, tc.want)
			}
		})
	}
}

// SUSE's package ships a random UUID, and a placeholder for the registrar.
func TestDistributionDefaultsAreReplaced(t *testing.T) {
	h := newAttestedHost(t, "")
	h.write("usr/etc/keylime/agent.conf", "[agent]\nuuid = \"generate\"\nregistrar_ip = \"<REMOTE_IP>\"\n", 0o600)
	h.write("var/lib/keylime/agent_data.json", "{}", 0o600)
	must.OK(t, h.installer.CheckAttestation(t.Context(), []Item{h.agentItem("0.2.9")}))
	must.OK(t, h.renew(h.agentItem("0.2.9")))
	if dropIn := h.read(agentDropIn); !h.derivesUUID() || !strings.Contains(dropIn, registrarIP) {
		t.Errorf("the UUID is derived from the EK: %v; drop-in:\n%s", h.derivesUUID(), dropIn)
	}
}

func TestReinstalledAgentLacksSettingsUntilItsRenewal(t *testing.T) {
	const ownSettings = `registrar_ip = "` + registrarIP + `"`
	h := newAttestedHost(t, ownSettings)
	items := []Item{h.agentItem("0.2.9")}
	wantLacking := func(when string, want int) {
		t.Helper()
		if got := must.Get(h.installer.LackingAttestation(t.Context(), items))(t); len(got) != want {
			t.Errorf("%s: %q lack settings", when, got)
		}
	}
	must.OK(t, h.renew(items...))
	wantLacking("with the user's address", 0)

	installed := h.read("etc/keylime/agent.conf")
	h.write("etc/keylime/agent.conf", strings.Replace(installed, ownSettings, `registrar_ip = "registrar.test"`, 1), 0o600)
	wantLacking("after the user's edit", 0)
	h.write("etc/keylime/agent.conf", strings.Replace(installed, ownSettings, `registrar_ip = "127.0.0.1"`, 1), 0o600)
	wantLacking("after a reinstallation", 1)
	must.OK(t, h.renew(h.agentItem("0.2.9")))
	wantLacking("after the renewal", 0)
}

func TestDerivedUUIDSurvivesUninstall(t *testing.T) {
	h := newAttestedHost(t, "")
	must.OK(t, h.renew(h.agentItem("0.2.9")))
	must.OK(t, h.renew(h.agentItem("0.2.9"))) // the agent is listening during this renewal
	if dropIn := h.read(agentDropIn); strings.Contains(dropIn, "uuid") || !strings.Contains(dropIn, `registrar_ip = "`+registrarIP+`"`) {
		t.Errorf("unexpected drop-in:\n%s", dropIn)
	}
	_, err := h.installer.Uninstall(t.Context(), []Item{h.agentItem("0.2.9")})
	must.OK(t, err)
	if !h.derivesUUID() {
		t.Error("the uninstallation changed the agent's UUID")
	}
}

func TestRenewalPreservesStockUUID(t *testing.T) {
	h := newAttestedHost(t, `registrar_ip = "`+registrarIP+`"`)
	h.write("var/lib/keylime/agent_data.json", "{}", 0o600)
	must.OK(t, h.renew(h.agentItem("0.2.9")))
	h.stopAll()
	must.OK(t, os.Remove(h.path("var/lib/keylime/agent_data.json")))
	must.OK(t, h.renew(h.agentItem("0.2.9")))
	if h.derivesUUID() {
		t.Error("a renewal changed the agent's UUID")
	}
}

func TestConflictingSettingDoesNotBlockRenewal(t *testing.T) {
	t.Parallel()
	for _, setting := range []string{`ip = "localhost"`, `uuid = "generate"`, `uuid = "web3"`} {
		h := newAttestedHost(t, setting)
		err := h.installer.CheckAttestation(t.Context(), []Item{h.agentItem("0.2.9")})
		if !errors.Is(err, keylime.ErrContradicts) || !strings.Contains(err.Error(), "/etc/keylime/agent.conf") {
			t.Errorf("%s: got %v", setting, err)
		}
		must.OK(t, h.renew(h.agentItem("0.2.9")))
	}
}

func TestHintNamesDefaultRegistrarAddress(t *testing.T) {
	t.Parallel()
	// On 127.0.0.1, another test's server could have the registrar's port.
	const unusedLoopbackIP = "127.0.0.19"
	h := newAttestedHost(t, `registrar_ip = "`+unusedLoopbackIP+`"`)
	h.installer.Attestation = keylime.Attestation{}
	h.startPlainAgent(recentAgentVersionJSON)
	ctx, cancel := context.WithTimeout(t.Context(), 2*time.Second)
	defer cancel()
	err := deliverWith(ctx, h.order(h.agentItem("0.2.9")), Switched, func() { t.Error("the files were switched") }).Err
	if hint := errhint.Of(err); !strings.HasPrefix(hint, "registrar_ip in the Keylime agent's configuration is "+unusedLoopbackIP+", which is this host") {
		t.Errorf("got %v, with the hint %q", err, hint)
	}
}

func TestWarningWhenEnablingMTLS(t *testing.T) {
	const command = "keylime_tenant -c update --uuid " + keylime.StockUUID + " -t agent.keylime.test"
	for _, attested := range []bool{false, true} {
		h := newAttestedHost(t, `registrar_ip = "`+registrarIP+`"`)
		if !attested {
			h.installer.Attestation = keylime.Attestation{}
		}
		var log strings.Builder
		h.installer.Log = slog.New(slog.NewTextHandler(&log, nil))
		h.startPlainAgent(recentAgentVersionJSON)
		h.installAndCrash(h.agentItem(""))
		if strings.Contains(log.String(), command) == attested {
			t.Errorf("attested = %v, but the log is:\n%s", attested, &log)
		}
	}
}

// A failed first join uninstalls. The UUID file then keeps agent.conf.d, but the record that Omen made it is gone.
func TestDropInDirReturnsToRootAfterSecondJoin(t *testing.T) {
	const dir = "etc/keylime/agent.conf.d"
	for name, tc := range map[string]struct {
		mode               os.FileMode
		parentUID, wantUID int
	}{
		"left by an earlier release": {mode: 0o500},
		"the site's mode":            {mode: 0o700, wantUID: serviceUID},
		"owned through tmpfiles.d":   {mode: 0o500, parentUID: serviceUID, wantUID: serviceUID},
	} {
		t.Run(name, func(t *testing.T) {
			h := newAttestedHost(t, "")
			must.OK(t, h.renew(h.agentItem("0.2.9")))
			h.mustUninstall(h.agentItem("0.2.9"))
			h.chown(dir, serviceUID)
			h.chown("etc/keylime", tc.parentUID)
			must.OK(t, os.Chmod(h.path(dir), tc.mode))
			must.OK(t, h.renew(h.agentItem("0.2.9")))
			if _, uid := h.modeAndOwner(dir); uid != tc.wantUID {
				t.Errorf("agent.conf.d belongs to the user %d", uid)
			}
		})
	}
}
