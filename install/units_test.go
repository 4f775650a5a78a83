// SPDX-License-Identifier: Apache-2.0

package install

import (
	"crypto/x509"
	"maps"
	"slices"
	"strconv"
	"sync"
	"testing"

	"funlab.casa/omen/internal/install/record"
	"funlab.casa/omen/internal/keylime"
	"funlab.casa/omen/internal/system/service"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/nstest"
)

// A fakeUnit is the only unit of a fake systemd, which rejects all jobs.
type fakeUnit struct {
	mu         sync.Mutex
	properties map[string]any
	methods    []string
}

func (u *fakeUnit) handleCall(method string) map[string]any {
	u.mu.Lock()
	defer u.mu.Unlock()
	u.methods = append(u.methods, method)
	return u.properties
}

func (u *fakeUnit) wasCalled(method string) bool {
	u.mu.Lock()
	defer u.mu.Unlock()
	return slices.Contains(u.methods, method)
}

// reset describes a running unit with additional properties, and forgets earlier calls.
func (u *fakeUnit) reset(extra map[string]any) {
	u.mu.Lock()
	defer u.mu.Unlock()
	type command struct {
		Path        string
		Argv, Flags []string
	}
	u.properties = map[string]any{"LoadState": "loaded", "ActiveState": "active", "ExecStartEx": []command{{Path: "web"}}}
	maps.Copy(u.properties, extra)
	u.methods = nil
}

func (u *fakeUnit) newFixture(t *testing.T, extra map[string]any) *serviceFixture {
	u.reset(extra)
	f := newServiceFixture(t)
	f.svc.controller = must.Get(service.Find(t.Context(), service.Spec{Root: "/", Unit: "web.service", Masked: true}))(t)
	t.Cleanup(f.svc.controller.Close)
	return f
}

func TestSettingsOfUnitLimitActions(t *testing.T) {
	if !nstest.Enter(t) {
		return
	}
	unit := &fakeUnit{}
	newSandbox(t, "web", x509.ExtKeyUsageServerAuth).startFakeSystemd(unit.handleCall)

	t.Run("held unit is only reloaded", func(t *testing.T) {
		f := unit.newFixture(t, map[string]any{"RefuseManualStop": true, "CanReload": true})
		for action, wantBlocked := range map[string]bool{ActRestart: true, ActReload: false} {
			f.svc.action = action
			if blocked := must.Get(checkRestarts(t.Context(), f.hs, f.change))(t); (blocked[f.svc] != nil) != wantBlocked {
				t.Errorf("%s: blocked: %v", action, blocked[f.svc])
			}
		}
	})

	t.Run("credentials need a restart", func(t *testing.T) {
		type credential struct{ Name, Source string }
		for _, tc := range []struct {
			source, refresh string
			command         []string
			action, want    string
		}{
			{"/etc/web/omen/web.key", "", nil, ActReload, ActRestart},
			{"/etc/web/omen-other", "", nil, ActReload, ActReload},
			{"/etc/web/omen", "credentials", nil, ActReload, ActReload},
			{"/etc/web/omen", "", []string{"reload"}, ActReload, ActReload},
			{"/etc/web/omen", "", nil, ActNone, ActNone},
		} {
			f := unit.newFixture(t, map[string]any{"LoadCredential": []credential{{"tls", tc.source}}, "RefreshOnReload": []string{tc.refresh}})
			f.svc.action = tc.action
			f.svc.reload.Command = tc.command
			if _, got := detectCredentials(t.Context(), f.hs.config.Set, f.svc); got != tc.want {
				t.Errorf("%+v: got %s", tc, got)
			}
		}
	})

	t.Run("dynamic user owns no key", func(t *testing.T) {
		for dynamic, want := range map[bool]int{true: 0, false: serviceUID} {
			f := unit.newFixture(t, map[string]any{"User": strconv.Itoa(serviceUID), "DynamicUser": dynamic})
			if owner := must.Get(configuredOwner(f.hs.config, f.hs.generalMember))(t); owner.UID != want {
				t.Errorf("dynamic: %t: the owner is %d", dynamic, owner.UID)
			}
			if reader := userOfUnit(t.Context(), new(Installer).config(), "web.service"); (reader == nil) != dynamic {
				t.Errorf("dynamic: %t: the reader is %v", dynamic, reader)
			}
		}
	})

	t.Run("uninstall skips a masked unit", func(t *testing.T) {
		for state, want := range map[string]bool{"loaded": true, "masked": false} {
			f := unit.newFixture(t, map[string]any{"LoadState": state})
			f.hs.original = &record.Original{Folder: &record.OriginalDir{}}
			err := new(Uninstalled).restoreService(t.Context(), f.hs, f.hs.generalMember)
			if unit.wasCalled("RestartUnit") != want {
				t.Errorf("%s: want a restart: %t: %v", state, want, err)
			}
		}
	})

	t.Run("only units for attestation are enabled", func(t *testing.T) {
		item := Item{Name: "registrar", Profile: keylime.Registrar, Service: Service{Unit: "web.service", Probe: "127.0.0.1:0"}}
		for _, tc := range []struct {
			registrar, state string
			want             bool
		}{{"127.0.0.1", "disabled", true}, {"127.0.0.1", "enabled", false}, {"", "disabled", false}} {
			unit.reset(map[string]any{"UnitFileState": tc.state})
			installer := &Installer{Attestation: keylime.Attestation{Registrar: tc.registrar}}
			err := installer.EnableAttestation(t.Context(), []Item{item})
			if unit.wasCalled("EnableUnitFiles") != tc.want || !tc.want && unit.wasCalled("Reload") {
				t.Errorf("%+v: %v", tc, err)
			}
		}
	})
}
