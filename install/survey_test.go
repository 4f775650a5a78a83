// SPDX-License-Identifier: Apache-2.0

package install

import (
	"errors"
	"os"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"funlab.casa/omen/internal/keylime"
	"funlab.casa/omen/internal/testutil/must"
)

// TestSurveyReportsEveryProblem checks that Survey does not stop at the first problem, and that it
// changes nothing.
func TestSurveyReportsEveryProblem(t *testing.T) {
	t.Parallel()
	h := newTestHost(t)
	registrar, tenant := h.item("registrar", keylime.Registrar), h.item("tenant", keylime.Tenant)
	must.OK(t, h.renew(registrar, tenant))
	items := []Item{registrar, tenant, {Name: "verifier", Profile: keylime.Verifier}}
	good := h.installer.Survey(t.Context(), items[:2])
	if len(good.Services) != 1 || len(good.Settings) != 0 || len(good.Errs) != 0 {
		t.Fatalf("%+v", good)
	}
	if s := good.Services[0]; s.Certificate != "registrar" || s.Missing != nil || s.Alive != nil || s.Startable != nil || s.Address == "" || !strings.HasSuffix(s.Service, "keylime_registrar") {
		t.Errorf("%+v", s)
	}
	h.write("etc/keylime/tenant.conf.d/99.conf", "[tenant]\nclient_cert = x\n", 0o444)
	h.write("etc/keylime/registrar.conf.d/99.conf", "[registrar]\nserver_cert = x\n", 0o444)
	before := h.snapshot(".")
	h.stopAll()
	bad := h.installer.Survey(t.Context(), items)
	if len(bad.Services) != 2 || len(bad.Settings) != 2 {
		t.Errorf("%+v", bad)
	}
	for _, s := range bad.Services {
		if s.Profile == keylime.Verifier && s.Missing == nil || s.Profile == keylime.Registrar && s.Alive == nil {
			t.Errorf("%+v", s)
		}
	}
	for _, finding := range bad.Settings {
		if !finding.Stops || !errors.Is(finding.Err, keylime.ErrOverridden) {
			t.Errorf("%+v", finding)
		}
	}
	if diff := cmp.Diff(before, h.snapshot(".")); diff != "" {
		t.Error(diff)
	}
}

// TestStateInspectsEachCertificate checks that each certificate's problems are reported separately.
func TestStateInspectsEachCertificate(t *testing.T) {
	h := newTestHost(t)
	tenant, client := h.item("tenant", keylime.Tenant), h.item("registrar", keylime.Registrar)
	if _, err := h.installer.State([]Item{tenant}); !errors.Is(err, ErrNotInstalled) {
		t.Errorf("nothing is installed: %v", err)
	}
	must.OK(t, h.renew(tenant))
	inspect := func() Inspected {
		t.Helper()
		state, err := h.installer.State([]Item{tenant, client})
		if err != nil || len(state.Inspected) != 2 || !errors.Is(state.Inspected[1].Missing, ErrNotInstalled) {
			t.Fatalf("%+v, %v", state, err)
		}
		return state.Inspected[0]
	}
	if got := inspect(); got.Missing != nil || got.Usage != nil || got.Pair != nil || got.Chain != nil || got.CommonName != "tenant.keylime.test" {
		t.Errorf("%+v", got)
	}
	other := h.item("tenant", keylime.Tenant)
	h.write("var/lib/omen-agent/keylime/current/tenant.crt", string(client.Chain), 0o644)
	if got := inspect(); got.Usage == nil || got.Pair == nil {
		t.Errorf("wrong certificate: %+v", got)
	}
	h.write("var/lib/omen-agent/keylime/current/tenant.crt", string(other.Chain), 0o644)
	h.write("var/lib/omen-agent/keylime/current/clients-ca.crt", "", 0o644)
	if got := inspect(); got.Chain == nil || got.Pair == nil || got.Usage != nil {
		t.Errorf("without a root: %+v", got)
	}
	must.OK(t, os.WriteFile(h.path("var/lib/omen-agent/keylime/current/tenant.crt"), []byte("x"), 0o644))
	if state, err := h.installer.State([]Item{tenant}); err != nil || state.Inspected[0].Missing == nil {
		t.Errorf("no certificate: %+v, %v", state, err)
	}
}

// TestServiceSettingsPrecedence checks that a unit's environment overrides Keylime's configuration
// files, and that the configured probe address overrides both.
func TestServiceSettingsPrecedence(t *testing.T) {
	h := newTestHost(t)
	h.write("etc/keylime/agent.conf", "[agent]\nip = \"192.0.2.1\"\nport = 9003\nrun_as = \"a:b\"\n", 0o440)
	profile, _ := keylime.Find(keylime.Agent)
	environment := []string{"KEYLIME_AGENT_PORT=9004", "KEYLIME_AGENT_RUN_AS=c:d"}
	for _, tc := range []struct {
		configuredAddress, address, runAs string
		environment                       []string
	}{
		{"", "192.0.2.1:9003", "a:b", nil},
		{"", "192.0.2.1:9004", "c:d", environment},
		{"192.0.2.2:1", "192.0.2.2:1", "c:d", environment},
	} {
		svc := managedService{profile: profile, address: tc.configuredAddress}
		if err := readServiceSettings(installerConfig{Root: h.root}, &svc, tc.configuredAddress, tc.environment); err != nil || svc.address != tc.address || svc.runAs != tc.runAs {
			t.Errorf("%+v: %s as %s, %v", tc, svc.address, svc.runAs, err)
		}
	}
}
