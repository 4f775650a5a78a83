// SPDX-License-Identifier: Apache-2.0

package plugin

import (
	"cmp"
	"slices"
	"strings"
	"testing"
	"time"

	"funlab.casa/omen/attest"
	prover "funlab.casa/omen/attest/host"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/testenv"
	"funlab.casa/omen/internal/tpm"
	"funlab.casa/omen/issuer"
	"funlab.casa/omen/tpmsim"
)

// modelFixture is a mount and a host whose TPM simulates a real model. Each TPM command advances
// the mount's challenge clock by the time that the model needs for it.
type modelFixture struct {
	*testMount
	model    tpmsim.Model
	config   prover.Config
	commands *tpmsim.Counter
}

func newModelFixture(t *testing.T, model tpmsim.Model) *modelFixture {
	t.Helper()
	testenv.Require(t, testenv.Swtpm())
	f := &modelFixture{testMount: newTestMount(t, testStorages(t)["transactional"], "mount-1"), model: model, commands: tpmsim.NewCounter(nil)}
	device := tpmsim.StartModel(t, model, func(duration time.Duration) {
		f.clock.Add(int64(duration))
		if duration > tpm.DefaultTimeout {
			t.Errorf("a command takes %s, and is given up after %s", duration, tpm.DefaultTimeout)
		}
	})
	f.config = prover.Config{Device: device, EventLog: prover.NoEventLog, StateDir: t.TempDir(), Observe: f.commands.Count}
	if model.EndorsementAuth {
		password, err := prover.NewAuthValue([]byte(tpmsim.HierarchyAuth))
		must.OK(t, err)
		f.config.EndorsementAuth = password
	}
	f.write("config", map[string]any{"virtual_roots": string(tpmsim.TestCA(t).PEM()), "audiences": testAudience})
	f.write("role/web", map[string]any{"way_in": "allow-list", "ek_classes": "virtual", "pcrs": "0,2,4,7"})
	return f
}

// withProver opens the TPM, calls do, and closes the TPM again, as one renewal does.
func (f *modelFixture) withProver(do func(*prover.Prover) error) error {
	f.t.Helper()
	p, err := prover.Open(f.t.Context(), f.config)
	must.OK(f.t, err)
	defer func() { must.OK(f.t, p.Close()) }()
	return do(p)
}

// loginWithProver runs one challenge and one login, without retrying.
func (f *modelFixture) loginWithProver(p *prover.Prover, kind attest.Kind, keys ...*issuer.Key) error {
	f.t.Helper()
	request, err := p.Request(f.t.Context(), "web")
	if err != nil {
		return err
	}
	f.write("host/chip", map[string]any{"tpm_ids": string(p.TPMID()), "roles": "web"})
	challenge, err := f.challenge(*request)
	if err != nil {
		return err
	}
	if f.config.DeferEK && p.Prepare(f.t.Context(), &challenge) {
		challenge = must.Get(f.challenge(*request))(f.t)
	}
	if challenge.Kind != kind {
		f.t.Errorf("challenge of kind %s, want %s", challenge.Kind, kind)
	}
	claim := prover.Claim{Role: "web", Audience: testAudience, Resident: map[string]tpm.Blob{}}
	for _, key := range keys {
		claim.Keys = append(claim.Keys, key.SPKI())
		if blob := key.Resident(); blob != nil {
			claim.Resident[string(key.SPKI())] = *blob
		}
	}
	f.commands.Reset()
	login, err := p.Login(f.t.Context(), claim, &challenge)
	if err != nil {
		return err
	}
	_, err = f.login(*login)
	return err
}

// join performs the first login, with one resident key and one sealed key. It returns the sealed
// key and the content of its key file.
func (f *modelFixture) join(p *prover.Prover) (sealed *issuer.Key, sealedFile []byte, err error) {
	ctx := f.t.Context()
	storage, err := p.Storage(ctx)
	if err != nil {
		return nil, nil, err
	}
	resident, err := issuer.NewKey(ctx, issuer.ModeResident, storage)
	must.OK(f.t, err)
	sealed, err = issuer.NewKey(ctx, issuer.ModeSealed, nil)
	must.OK(f.t, err)
	if err := f.loginWithProver(p, attest.KindActivate, resident, sealed); err != nil {
		return nil, nil, err
	}
	must.OK(f.t, p.ConfirmLogin())
	sealedFile, err = sealed.Seal(ctx, storage, issuer.Policy{})
	return sealed, sealedFile, err
}

// TestTPMModelCompatibility covers every TPM model for which tpmsim has measurements.
func TestTPMModelCompatibility(t *testing.T) {
	for _, model := range tpmsim.Models(t) {
		t.Run(model.Name, func(t *testing.T) {
			t.Parallel()
			f := newModelFixture(t, model)
			var key *issuer.Key
			var sealedFile []byte
			err := f.withProver(func(p *prover.Prover) (err error) {
				key, sealedFile, err = f.join(p)
				return err
			})
			if slices.Contains(model.Lacks, "P-256") {
				if err == nil || !strings.Contains(err.Error(), "the TPM does not support this elliptic curve") {
					t.Errorf("a TPM without P-256: %v", err)
				}
				return
			}
			must.OK(t, err)
			must.OK(t, f.withProver(func(p *prover.Prover) error { return f.renew(p, key, sealedFile) }))
		})
	}
}

// renew unseals the key and logs in with the pinned AK. The login must take only one TPM command,
// which matters on slow TPMs.
func (f *modelFixture) renew(p *prover.Prover, key *issuer.Key, sealedFile []byte) error {
	storage, err := p.RecordedStorage(f.t.Context())
	must.OK(f.t, err)
	_, err = issuer.Unseal(f.t.Context(), storage, sealedFile, key.SPKI())
	must.OK(f.t, err)
	err = f.loginWithProver(p, attest.KindKnown)
	// A TPM with an owner password needs more commands, because the AK is re-created for each
	// login.
	if counts := f.commands.Counts(); f.commands.Total() != 1 && !f.model.OwnerAuth {
		f.t.Errorf("a renewal sent %v", counts)
	}
	return err
}

// The slowest TPM creates its EK only after the first challenge, which expires meanwhile.
func TestSlowTPMWithDeferredEKIsNeverRefused(t *testing.T) {
	model := slices.MaxFunc(tpmsim.Models(t), func(a, b tpmsim.Model) int { return cmp.Compare(a.RSAKey, b.RSAKey) })
	model.KeepsEK = false
	f := newModelFixture(t, model)
	f.config.DeferEK = true
	for _, kind := range []attest.Kind{attest.KindActivate, attest.KindKnown} {
		f.config.StateDir = t.TempDir() // a join's trial login leaves no record
		must.OK(t, f.withProver(func(p *prover.Prover) error { return f.loginWithProver(p, kind) }))
	}
	if took := time.Duration(f.clock.Load()); took < model.RSAKey || took >= 2*model.RSAKey {
		t.Errorf("the logins took %s, want the time of one RSA key, %s", took, model.RSAKey)
	}
}

// The server requests an activation from an enrolled host, which has not created its EK in advance.
// The first challenge expires while the slow TPM generates the EK. The second attempt succeeds,
// because the EK now exists.
func TestSlowTPMActivatesOnRetry(t *testing.T) {
	model := slices.MaxFunc(tpmsim.Models(t), func(a, b tpmsim.Model) int { return cmp.Compare(a.RSAKey, b.RSAKey) })
	model.KeepsEK = false
	f := newModelFixture(t, model)
	must.OK(t, f.withProver(func(p *prover.Prover) error { return f.loginWithProver(p, attest.KindActivate) }))
	f.write("role/web", map[string]any{"always_activate": true})
	must.OK(t, f.withProver(func(p *prover.Prover) error {
		wantRefusal(t, f.loginWithProver(p, attest.KindActivate), attest.RuleFreshness)
		return f.loginWithProver(p, attest.KindActivate)
	}))
}
