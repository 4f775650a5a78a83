// SPDX-License-Identifier: Apache-2.0

package agent

import (
	"bytes"
	"context"
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/google/go-tpm/tpm2"

	"funlab.casa/omen/attest/host"
	"funlab.casa/omen/internal/shared/config"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/testenv"
	"funlab.casa/omen/internal/tpm"
	"funlab.casa/omen/issuer"
	"funlab.casa/omen/tpmsim"
)

// A keyFixture is an agent with its own simulated TPM, and a fake OpenBao that accepts its logins.
type keyFixture struct {
	*loginFixture
	sim    *tpmsim.TPM
	server *fakeBao
}

func newKeyFixture(t *testing.T, script ...string) *keyFixture {
	t.Helper()
	testenv.Require(t, testenv.Swtpm())
	f := &keyFixture{sim: tpmsim.Start(t), server: newFakeBao(t, script...)}
	f.loginFixture = newLoginFixture(t, f.server)
	f.tpm.Device = f.sim.Device()
	f.config.Seal = config.Seal{Policy: "pcr", Bank: "sha256", PCRs: []int{7}}
	return f
}

// newOrders returns one order for each key mode in modes.
func newOrders(modes ...issuer.Mode) (orders []*order) {
	for _, mode := range modes {
		orders = append(orders, &order{cert: &config.Certificate{Name: "for-" + string(mode)}, mode: mode})
	}
	return orders
}

// obtainKeys runs the key-related steps of a renewal, and returns the TPM command counts. If
// afterKeyGeneration is not nil, obtainKeys calls it between generating the keys and logging in.
func (f *keyFixture) obtainKeys(t *testing.T, orders []*order, afterKeyGeneration func()) (commands map[string]int, err error) {
	t.Helper()
	r := f.newRenewalWithOrders(orders...)
	runHook := func(context.Context) error {
		if afterKeyGeneration != nil {
			afterKeyGeneration()
		}
		return nil
	}
	return r.stopwatch.tpmCommands, r.withTPM(t.Context(), r.generateKeys, runHook, r.attestAndLogIn("keylime", nil), func(ctx context.Context) error {
		request := issuer.Request{Name: "agent", CommonName: "agent.keylime.funlab.casa", Usage: issuer.ServerAuth, TTL: time.Hour}
		for _, o := range orders {
			if _, err := o.key.CSR(request); err != nil {
				return err
			}
		}
		return r.sealKeys(ctx)
	})
}

// unsealOrder unseals the key of an order, as the agent does at boot.
func (f *keyFixture) unsealOrder(t *testing.T, o *order) error {
	t.Helper()
	prover, err := host.Open(t.Context(), f.TPM())
	must.OK(t, err)
	storage, err := prover.RecordedStorage(t.Context())
	if err == nil {
		_, err = issuer.Unseal(t.Context(), storage, o.sealedKey, o.key.SPKI())
	}
	return errors.Join(explainUnsealError(t.Context(), prover, o.sealedKey, err), prover.Close())
}

func persistSRK(t *testing.T, sim *tpmsim.TPM) {
	t.Helper()
	must.Get(sim.Persist(tpm2.TPMRHOwner, tpm.SRKHandle, tpm2.ECCSRKTemplate))(t)
}

// The renewal uses all key modes at once. The login must certify the key inside the TPM, and the
// sealed keys must be unsealable. The agent must read the PCRs only once.
func TestRenewalSupportsMixedKeyModes(t *testing.T) {
	f := newKeyFixture(t)
	persistSRK(t, f.sim)
	orders := newOrders(issuer.ModeSealed, issuer.ModeResident, issuer.ModeFile, issuer.ModeSealed, issuer.ModeSealed)
	for range 2 { // the second run uses the cached TPM record
		commands, err := f.obtainKeys(t, orders, nil)
		must.OK(t, err)
		if commands["PCR_Read"] != 1 || commands["Create"] != 3 || commands["CreateLoaded"] != 1 {
			t.Errorf("sent %v", commands)
		}
		login := f.server.logins[len(f.server.logins)-1]
		certifiedKeys := 0
		for i, c := range login.Certify {
			if c != nil {
				certifiedKeys++
				if !bytes.Equal(login.Keys[i], orders[1].key.SPKI()) {
					t.Error("another key was certified than the one in the TPM")
				}
			}
		}
		if certifiedKeys != 1 {
			t.Errorf("%d keys certified", certifiedKeys)
		}
	}
	for _, o := range orders {
		if (len(o.sealedKey) > 0) != (o.mode == issuer.ModeSealed) {
			t.Errorf("%s: sealed in %d bytes", o.cert.Name, len(o.sealedKey))
		} else if o.mode == issuer.ModeSealed {
			if err := f.unsealOrder(t, o); err != nil {
				t.Error(err)
			}
		}
	}
}

// The expected counts are for a renewal of one key with a cached TPM record.
func TestTPMCommandCountPerKeyMode(t *testing.T) {
	for mode, want := range map[issuer.Mode]int{issuer.ModeResident: 5, issuer.ModeSealed: 4, issuer.ModeFile: 1} {
		f := newKeyFixture(t)
		persistSRK(t, f.sim)
		for i := range 2 {
			commands, err := f.obtainKeys(t, newOrders(mode), nil)
			must.OK(t, err)
			total := 0
			for _, n := range commands {
				total += n
			}
			if i > 0 && total != want {
				t.Errorf("%s: %d commands, want %d: %v", mode, total, want, commands)
			}
		}
	}
}

// The renewal logs a warning and uses the new SRK. Keys that were sealed under the old SRK cannot
// be unsealed.
func TestRenewalContinuesAfterSRKChanges(t *testing.T) {
	clearTPM := func(t *testing.T, f *keyFixture) {
		t.Helper()
		must.OK(t, f.sim.Clear())
	}
	for name, mutate := range map[string]func(*testing.T, *keyFixture){
		"cleared": clearTPM,
		"new persistent SRK": func(t *testing.T, f *keyFixture) {
			t.Helper()
			clearTPM(t, f)
			persistSRK(t, f.sim)
		},
		"RSA": func(t *testing.T, f *keyFixture) {
			t.Helper()
			clearTPM(t, f)
			must.Get(f.sim.Persist(tpm2.TPMRHOwner, tpm.SRKHandle, tpm2.RSASRKTemplate))(t)
		},
	} {
		for _, modes := range [][]issuer.Mode{{issuer.ModeSealed}, {issuer.ModeResident}, {issuer.ModeResident, issuer.ModeSealed}} {
			t.Run(name, func(t *testing.T) {
				f := newKeyFixture(t)
				persistSRK(t, f.sim)
				old := newOrders(issuer.ModeSealed)
				fresh := newOrders(modes...)
				must.Get(f.obtainKeys(t, old, nil))(t)
				mutate(t, f)
				if err := f.unsealOrder(t, old[0]); !errors.Is(err, host.ErrStorage) {
					t.Errorf("unseal: %v", err)
				}
				if _, err := f.obtainKeys(t, fresh, nil); err != nil {
					t.Fatalf("%v: %v", modes, err)
				}
				if !strings.Contains(f.logOutput.String(), "storage root key has changed") {
					t.Errorf("%v: no warning was logged: %s", modes, f.logOutput.String())
				}
				checkKeysUsable(t, f, fresh)
				if err := f.unsealOrder(t, old[0]); !errors.Is(err, host.ErrStorage) {
					t.Errorf("unseal what is lost: %v", err)
				}
			})
		}
	}
}

// checkKeysUsable checks that the keys of a renewal can be loaded from their stored form and used.
func checkKeysUsable(t *testing.T, f *keyFixture, orders []*order) {
	t.Helper()
	for _, o := range orders {
		if o.mode == issuer.ModeSealed {
			if err := f.unsealOrder(t, o); err != nil {
				t.Error(err)
			}
			continue
		}
		keyPEM, err := o.key.PEM()
		must.OK(t, err)
		if _, err := f.signInTPM(t.Context(), keyPEM.Reveal(), make([]byte, 32)); err != nil {
			t.Error(err)
		}
	}
}

// The TPM is cleared between key generation and the login.
func TestRenewalSurvivesTPMClearBeforeLogin(t *testing.T) {
	f := newKeyFixture(t)
	persistSRK(t, f.sim)
	must.Get(f.obtainKeys(t, newOrders(issuer.ModeSealed), nil))(t)
	device := f.tpm.Device
	clearNext := false
	f.tpm.Device = f.sim.Interpose(t, func([]byte) []byte {
		if clearNext {
			clearNext = false
			if err := f.sim.Clear(); err != nil {
				t.Error(err)
			}
		}
		return nil
	})
	orders := newOrders(issuer.ModeSealed)
	must.Get(f.obtainKeys(t, orders, func() { clearNext = true }))(t)
	f.tpm.Device = device
	checkKeysUsable(t, f, orders)
}

func TestUnsealErrorListsChangedPCR(t *testing.T) {
	f := newKeyFixture(t)
	orders := newOrders(issuer.ModeSealed)
	must.Get(f.obtainKeys(t, orders, nil))(t)
	must.OK(t, f.sim.Extend(7, tpm2.TPMAlgSHA256, make([]byte, 32)))
	if err := f.unsealOrder(t, orders[0]); !errors.Is(err, host.ErrState) || !strings.Contains(err.Error(), "PCR [7] changed") {
		t.Errorf("error is %v", err)
	}
}

func TestKeyErrorsIncludeStepAndCertificate(t *testing.T) {
	failWithNoMemory := func(command string) func(*keyFixture, *testing.T) {
		return func(f *keyFixture, t *testing.T) {
			t.Helper()
			f.tpm.Device = f.sim.Interpose(t, func(raw []byte) []byte {
				if tpm.CommandName(raw) == command {
					return tpmsim.Refusal(uint32(tpm2.TPMRCObjectMemory))
				}
				return nil
			})
		}
	}
	for name, tc := range map[string]struct {
		mode        issuer.Mode
		prepare     func(*keyFixture, *testing.T)
		step        Step
		certificate string
		cause       error
	}{
		"no slot for a key": {issuer.ModeResident, failWithNoMemory("CreateLoaded"), StepTPM, "for-tpm", host.ErrBusy},
		"no slot to seal":   {issuer.ModeSealed, failWithNoMemory("Create"), StepTPM, "for-sealed", host.ErrBusy},
		"no slot to quote":  {issuer.ModeFile, failWithNoMemory("Quote"), StepTPM, "", host.ErrBusy},
		"wrong owner password": {issuer.ModeResident, func(f *keyFixture, t *testing.T) {
			t.Helper()
			f.setOwnerPassword(t)
			var err error
			if f.tpm.OwnerAuth, err = host.NewAuthValue([]byte("passwort")); err != nil {
				t.Fatal(err)
			}
		}, StepTPM, "for-tpm", host.ErrAuth},
		"no such bank": {issuer.ModeSealed, func(f *keyFixture, t *testing.T) {
			t.Helper()
			f.config.Seal.Bank = "sha384"
		}, StepTPM, "", nil},
		"invalid mode": {issuer.ModeAuto, func(*keyFixture, *testing.T) {}, StepKey, "for-auto", nil},
	} {
		t.Run(name, func(t *testing.T) {
			f := newKeyFixture(t)
			tc.prepare(f, t)
			_, err := f.obtainKeys(t, newOrders(tc.mode), nil)
			var stepErr *StepError
			if !errors.As(err, &stepErr) || stepErr.Step != tc.step || stepErr.Certificate != tc.certificate || tc.cause != nil && !errors.Is(err, tc.cause) {
				t.Errorf("error is %v", err)
			}
		})
	}
}

func (f *keyFixture) setOwnerPassword(t *testing.T) {
	t.Helper()
	must.OK(t, f.sim.SetAuth(tpm2.TPMRHOwner, "password"))
}

// The owner hierarchy has a password that the agent does not know, and the TPM has no persistent
// SRK. Both key modes must still work, including after a reboot.
func TestKeysWorkWithoutOwnerPassword(t *testing.T) {
	for _, mode := range []issuer.Mode{issuer.ModeSealed, issuer.ModeResident} {
		t.Run(string(mode), func(t *testing.T) {
			f := newKeyFixture(t)
			f.setOwnerPassword(t)
			orders := newOrders(mode)
			must.Get(f.obtainKeys(t, orders, nil))(t)
			must.OK(t, f.sim.Reboot())
			checkKeysUsable(t, f, orders)
			if _, err := f.obtainKeys(t, newOrders(mode), nil); err != nil {
				t.Errorf("the next renewal: %v", err)
			}
		})
	}
}

// Setting an owner password makes the existing keys inaccessible, so the next renewal must create
// new keys.
func TestRenewalRecoversFromNewOwnerPassword(t *testing.T) {
	f := newKeyFixture(t)
	orders := newOrders(issuer.ModeSealed)
	must.Get(f.obtainKeys(t, orders, nil))(t)
	f.setOwnerPassword(t)
	if err := f.unsealOrder(t, orders[0]); !errors.Is(err, host.ErrAuth) {
		t.Errorf("error is %v", err)
	}
	orders = newOrders(issuer.ModeSealed)
	must.Get(f.obtainKeys(t, orders, nil))(t)
	checkKeysUsable(t, f, orders)
}

// Without the TPM record, the agent cannot identify the SRK that its keys are sealed under.
func TestUnsealFailsWithoutTPMRecord(t *testing.T) {
	f := newKeyFixture(t)
	orders := newOrders(issuer.ModeSealed)
	must.Get(f.obtainKeys(t, orders, nil))(t)
	f.tpm.StateDir = t.TempDir()
	if err := f.unsealOrder(t, orders[0]); !errors.Is(err, host.ErrNoRecord) {
		t.Errorf("error is %v", err)
	}
}

func TestGenerateKeysStopsWhenContextIsCanceled(t *testing.T) {
	f := newKeyFixture(t)
	prover, err := host.Open(t.Context(), f.TPM())
	must.OK(t, err)
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	if err := (&renewal{agent: f.Agent, prover: prover, orders: newOrders(issuer.ModeResident)}).generateKeys(ctx); !errors.Is(err, context.Canceled) {
		t.Errorf("error is %v", err)
	}
	if err := prover.Close(); err != nil {
		t.Error(err)
	}
}
