// SPDX-License-Identifier: Apache-2.0

package agent

import (
	"testing"

	"funlab.casa/omen/install"
	"funlab.casa/omen/internal/keylime"
	"funlab.casa/omen/internal/shared/config"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/nstest"
	"funlab.casa/omen/internal/testutil/systemdtest"
)

func TestKeylimeUnitsAreEnabledOnlyForAttestation(t *testing.T) {
	if !nstest.EnterWithoutState(t) {
		return
	}
	systemd := systemdtest.Start(t)
	registrar := config.Certificate{Name: "registrar", Profile: keylime.Registrar, Service: config.Service{Unit: "registrar.service", Probe: "127.0.0.1:0"}}
	systemd.SetUnit(registrar.Service.Unit, systemdtest.Properties{"UnitFileState": "disabled"})
	for address, want := range map[string]string{"": "", "127.0.0.1": "EnableUnitFiles"} {
		installer := &install.Installer{Attestation: keylime.Attestation{Registrar: address}}
		a := newTestAgent(&config.Config{Certificates: []config.Certificate{registrar}}, installer, t.TempDir())
		must.OK(t, a.EnableKeylime(t.Context()))
		if got := systemd.TakeCalls(); got != want {
			t.Errorf("registrar %q: got the calls %q, want %q", address, got, want)
		}
	}
}
