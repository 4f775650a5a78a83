// SPDX-License-Identifier: Apache-2.0

package agent

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	gocmp "github.com/google/go-cmp/cmp"
	"github.com/google/go-tpm/tpm2"

	"funlab.casa/omen/attest/host"
	"funlab.casa/omen/install"
	"funlab.casa/omen/internal/shared/config"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/testenv"
	"funlab.casa/omen/internal/tpm"
	"funlab.casa/omen/issuer"
	"funlab.casa/omen/tpmsim"
)

// tmpfsDir is in memory, whereas diskDir survives a reboot (FHS 3.0, section 5.15).
const (
	tmpfsDir = "/dev/shm"
	diskDir  = "/var/tmp"
)

// newKeyModeAgent returns an agent whose root directory, including /run, is created under dir.
func newKeyModeAgent(t *testing.T, device *tpmsim.TPM, dir string, seal config.Seal) *Agent {
	t.Helper()
	root, err := os.MkdirTemp(dir, "omen-mode-")
	must.OK(t, err)
	t.Cleanup(func() { os.RemoveAll(root) })
	must.OK(t, os.Chmod(root, 0o755))
	must.OK(t, os.Mkdir(filepath.Join(root, "run"), 0o755))
	a := newTestAgent(&config.Config{Seal: seal}, &install.Installer{Root: root}, filepath.Join(root, "state"))
	a.tpm.Device = device.Device()
	a.tpm.EventLog = "none"
	return a
}

func chooseKeyMode(t *testing.T, a *Agent, mode issuer.Mode, c config.Certificate) (*order, error) {
	t.Helper()
	r := a.newRenewalWithOrders(&order{cert: &c, mode: mode, set: a.newSet(install.KeylimeSet, &c)})
	return r.orders[0], r.withTPM(t.Context(), r.chooseKeyModes)
}

func setOwnerAuth(t *testing.T, device *tpmsim.TPM) {
	t.Helper()
	_, err := tpm2.HierarchyChangeAuth{AuthHandle: tpm2.TPMRHOwner, NewAuth: tpm2.TPM2BAuth{Buffer: []byte("secret")}}.Execute(device)
	must.OK(t, err)
}

func TestAutoKeyModeChoosesStrongestProtection(t *testing.T) {
	testenv.Require(t, testenv.Swtpm())
	pcr7 := config.Seal{Policy: "pcr", Bank: "sha256", PCRs: []int{7}}
	agentCert := config.Certificate{Name: "agent", Profile: "keylime-agent"}
	tss2Cert := config.Certificate{Name: "tenant", Profile: "keylime-tenant", LoadsTSS2: true}
	for name, tc := range map[string]struct {
		prepare    func(*testing.T, *tpmsim.TPM)
		dir        string // "" means tmpfsDir
		seal       config.Seal
		cert       config.Certificate
		want       issuer.Mode
		wantReason string
	}{
		"a Keylime service":          {cert: agentCert, seal: pcr7, want: issuer.ModeSealed, wantReason: "Rust agent"},
		"any state":                  {cert: agentCert, seal: config.Seal{Policy: "none"}, want: issuer.ModeSealed, wantReason: "Rust agent"},
		"a reader of TSS2":           {cert: tss2Cert, seal: pcr7, want: issuer.ModeResident, wantReason: "loads_tss2"},
		"no tmpfs":                   {cert: agentCert, seal: pcr7, dir: diskDir, want: issuer.ModeFile, wantReason: "not an in-memory file system"},
		"a reader of TSS2, no tmpfs": {cert: tss2Cert, seal: pcr7, dir: diskDir, want: issuer.ModeResident, wantReason: "loads_tss2"},
		"owner password":             {cert: agentCert, seal: pcr7, prepare: setOwnerAuth, want: issuer.ModeSealed, wantReason: "Rust agent"},
		"owner password, TSS2":       {cert: tss2Cert, seal: pcr7, prepare: setOwnerAuth, want: issuer.ModeResident, wantReason: "loads_tss2"},
		"a bank that is not there":   {cert: agentCert, seal: config.Seal{Policy: "pcr", Bank: "sha384", PCRs: []int{7}}, want: issuer.ModeFile, wantReason: "does not have this PCR bank"},
		"missing bank, TSS2 reader":  {cert: tss2Cert, seal: config.Seal{Policy: "pcr", Bank: "sha384", PCRs: []int{7}}, want: issuer.ModeResident, wantReason: "loads_tss2"},
	} {
		t.Run(name, func(t *testing.T) {
			device := tpmsim.Start(t)
			if tc.prepare != nil {
				tc.prepare(t, device)
			}
			got, err := chooseKeyMode(t, newKeyModeAgent(t, device, cmp.Or(tc.dir, tmpfsDir), tc.seal), issuer.ModeAuto, tc.cert)
			must.OK(t, err)
			if got.mode != tc.want || !strings.Contains(got.modeReason, tc.wantReason) {
				t.Errorf("%q because %q, want %q because of %q", got.mode, got.modeReason, tc.want, tc.wantReason)
			}
		})
	}
}

func TestExplicitKeyModeIsNotChanged(t *testing.T) {
	testenv.Require(t, testenv.Swtpm())
	a := newKeyModeAgent(t, tpmsim.Start(t), tmpfsDir, config.Seal{Policy: "none"})
	for _, mode := range []issuer.Mode{issuer.ModeFile, issuer.ModeSealed, issuer.ModeResident} {
		got, err := chooseKeyMode(t, a, mode, config.Certificate{Profile: "keylime-agent"})
		if err != nil || got.mode != mode || got.modeReason != "" {
			t.Errorf("%q became %q: %v", mode, got.mode, err)
		}
	}
}

// Falling back to a weaker key is acceptable only if the TPM cannot protect the key, not if the TPM
// is temporarily unavailable.
func TestBusyTPMDoesNotWeakenKeyMode(t *testing.T) {
	testenv.Require(t, testenv.Swtpm())
	sim := tpmsim.Start(t)
	a := newKeyModeAgent(t, sim, tmpfsDir, config.Seal{Policy: "none"})
	a.tpm.Device = sim.Interpose(t, func(raw []byte) []byte {
		if tpm.CommandName(raw) == "Create" {
			return tpmsim.Refusal(uint32(tpm2.TPMRCObjectMemory))
		}
		return nil
	})
	got, err := chooseKeyMode(t, a, issuer.ModeAuto, config.Certificate{Name: "agent", Profile: "keylime-agent"})
	if !errors.Is(err, host.ErrBusy) || got.mode != issuer.ModeAuto {
		t.Errorf("busy: mode %s, %v", got.mode, err)
	}
	r := a.newRenewalWithOrders(got)
	canceledCtx, cancel := context.WithCancel(t.Context())
	cancel()
	if err := r.withTPM(t.Context(), func(context.Context) error { return r.chooseKeyModes(canceledCtx) }); err == nil || got.mode != issuer.ModeAuto {
		t.Errorf("interrupted: mode %s, %v", got.mode, err)
	}
	for cause, want := range map[error]bool{
		host.ErrNoAnswer: true, host.ErrDenied: true, host.ErrAbsent: true, host.ErrPCRChanged: true,
		host.ErrAuth: false, host.ErrState: false, install.ErrNotMemory: false,
	} {
		if isTransientTPMError(fmt.Errorf("seal: %w", cause)) != want {
			t.Errorf("%v: temporary is not %t", cause, want)
		}
	}
}

// fakeSealer is an issuer.Storage that returns a fixed blob instead of sealing.
type fakeSealer struct{ issuer.Storage }

func (fakeSealer) Seal(context.Context, []byte, tpm.SealPolicy) (tpm.Blob, error) {
	return tpm.Blob{Public: []byte{1}, Private: []byte{2}}, nil
}

func newSealedKey(t *testing.T, policy issuer.Policy) []byte {
	t.Helper()
	key, err := issuer.NewKey(t.Context(), issuer.ModeSealed, nil)
	must.OK(t, err)
	sealed, err := key.Seal(t.Context(), fakeSealer{}, policy)
	must.OK(t, err)
	return sealed
}

// describeKey must describe the installed key even if the configuration has changed since the
// installation.
func TestDescribeKey(t *testing.T) {
	state := func(b byte) [][]byte { return [][]byte{bytes.Repeat([]byte{b}, 32)} }
	pcr := newSealedKey(t, issuer.Policy{Bank: tpm2.TPMAlgSHA256, PCRs: []int{7}, States: [][][]byte{state(1), state(2), state(3)}})
	for name, tc := range map[string]struct {
		installed  install.Certificate
		configured string
		want       KeyStatus
	}{
		"nothing": {install.Certificate{}, "auto", KeyStatus{Configured: "auto"}},
		"file":    {install.Certificate{KeyPlace: install.KeyInFile}, "sealed", KeyStatus{Mode: "file", Configured: "sealed"}},
		"TPM":     {install.Certificate{KeyPlace: install.KeyInTPM}, "auto", KeyStatus{Mode: "tpm", Configured: "auto", Reason: "because"}},
		"sealed, two announced": {install.Certificate{KeyPlace: install.KeySealed, Sealed: pcr}, "sealed",
			KeyStatus{Mode: "sealed", Configured: "sealed", Policy: &KeyPolicy{Bank: "sha256", PCRs: []int{7}, Announced: 2}}},
		"sealed to any state, after a boot": {install.Certificate{KeyPlace: install.KeySealed, Sealed: newSealedKey(t, issuer.Policy{}), NotGiven: true}, "file",
			KeyStatus{Mode: "sealed", Configured: "file", NotUnsealed: true, Policy: &KeyPolicy{}}},
		"corrupt": {install.Certificate{KeyPlace: install.KeySealed, Sealed: []byte("{}")}, "sealed",
			KeyStatus{Mode: "sealed", Configured: "sealed", Problem: "the sealed key was not written by omen-agent"}},
	} {
		if diff := gocmp.Diff(tc.want, describeKey(&config.Certificate{Key: tc.configured}, tc.installed, "because")); diff != "" {
			t.Errorf("%s: %s", name, diff)
		}
	}
}

func TestListTPMKeyLimitations(t *testing.T) {
	certs := []config.Certificate{
		{Profile: "keylime-verifier"}, {Profile: "keylime-verifier-client"}, {Profile: "keylime-tenant", LoadsTSS2: true}, {Profile: "keylime-agent"},
		{Profile: "keylime-push-agent"},
	}
	var services []string
	for _, reader := range listTPMKeyLimitations(certs) {
		services = append(services, reader.Service)
		if reader.Reason == "" {
			t.Errorf("%s: no reason", reader.Service)
		}
	}
	if diff := gocmp.Diff([]string{"keylime_verifier.service", "keylime_agent.service"}, services); diff != "" {
		t.Error(diff)
	}
}
