// SPDX-License-Identifier: Apache-2.0

package agent

import (
	"os"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"github.com/google/go-tpm/tpm2"

	"funlab.casa/omen/internal/shared/config"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/nstest"
	"funlab.casa/omen/internal/testutil/systemdtest"
	"funlab.casa/omen/issuer"
)

// newAgentWithSealedKey returns an agent with an installed tenant certificate whose key is sealed
// to PCR 7. It also returns the path of the unsealed key.
func newAgentWithSealedKey(t *testing.T) (a *Agent, f *keyFixture, keyFile string) {
	t.Helper()
	a, root := newAgentWithTenant(t)
	must.OK(t, os.Mkdir(filepath.Join(root, "run"), 0o755))
	f = newKeyFixture(t)
	a.tpm = f.tpm
	a.config.Seal = f.config.Seal
	a.config.Certificates[0].TTL.Duration = time.Hour
	r := a.newSignedRenewal(t)
	orders := r.orders
	orders[0].mode = issuer.ModeSealed
	must.Get(f.obtainKeys(t, orders, nil))(t)
	orders[0].issued = issueCertForKey(t, orders[0].key.SPKI())
	must.Get(r.deploy(t.Context()))(t)
	return a, f, filepath.Join(root, "run/omen-agent/keylime/gen-000002/tenant.key")
}

// The agent must restore a key without renewing its certificate. The test covers a reboot that
// removes the key file, a truncated key file, and a temporarily unavailable TPM.
func TestReconcileRestoresMissingSealedKey(t *testing.T) {
	a, f, keyFile := newAgentWithSealedKey(t)
	want, err := os.ReadFile(keyFile)
	must.OK(t, err)
	wantRestored := func(when string) {
		t.Helper()
		if wantDue(t, a, "").RecheckSoon {
			t.Errorf("%s: nothing was done", when)
		}
		if got, err := os.ReadFile(keyFile); err != nil || !slices.Equal(got, want) {
			t.Errorf("%s: the key is not back: %v", when, err)
		}
	}
	must.OK(t, os.RemoveAll(filepath.Dir(filepath.Dir(keyFile))))
	wantRestored("directory removed")
	must.OK(t, os.Truncate(keyFile, 0))
	wantRestored("emptied")
	must.OK(t, os.Remove(keyFile))
	a.tpm.Device = "unix:" + filepath.Join(t.TempDir(), "tpm")
	if !wantDue(t, a, "").RecheckSoon {
		t.Error("a TPM that is not there yet is not tried again soon")
	}
	a.tpm = f.tpm
	wantRestored("the TPM is there now")
}

func TestLostKeyTriggersRenewalOfOneCertificate(t *testing.T) {
	a, f, keyFile := newAgentWithSealedKey(t)
	must.OK(t, f.sim.Extend(7, tpm2.TPMAlgSHA256, make([]byte, 32)))
	wantDue(t, a, "") // the unsealed key is still in place
	must.OK(t, os.Remove(keyFile))
	wantDue(t, a, causeDamaged, "tenant")
}

func TestOnlyDamagedCertificateSetIsRenewed(t *testing.T) {
	a, root := newAgentWithInstalledSets(t)
	writeFileWithParents(t, filepath.Join(root, "var/lib/omen-agent/web/current/ca.crt"), "x")
	wantDue(t, a, causeDamaged, "web")
}

func TestUnsealStartsOnlyEnabledFailedUnits(t *testing.T) {
	if !nstest.Enter(t) {
		return
	}
	systemd := systemdtest.Start(t)
	a := newAgentWithStateDir(t.TempDir())
	a.config.Certificates = []config.Certificate{{Name: "web", Profile: config.General, Service: config.Service{Unit: "web.service"}}}
	for _, tc := range []struct{ unsealed, state, fileState, want string }{
		{"web", "failed", "enabled", "RestartUnit"},
		{"mail", "failed", "enabled", ""},
		{"web", "failed", "disabled", ""},
		{"web", "inactive", "enabled", ""},
		{"web", "active", "enabled", ""},
	} {
		systemd.SetUnit("web.service", systemdtest.Properties{"ActiveState": tc.state, "UnitFileState": tc.fileState})
		a.startFailedServices(t.Context(), []string{tc.unsealed})
		if got := systemd.TakeCalls(); got != tc.want {
			t.Errorf("%+v: systemd received %q", tc, got)
		}
	}
}

func TestLockedInstallationDoesNotCountAsLostKey(t *testing.T) {
	a, _, keyFile := newAgentWithSealedKey(t)
	must.OK(t, os.Remove(keyFile))
	lock := must.Get(a.installer.Lock())(t)
	defer lock.Close()
	if lost, retryLater := a.restoreKeys(t.Context()); lost || !retryLater {
		t.Errorf("lost: %t; retry later: %t", lost, retryLater)
	}
}
