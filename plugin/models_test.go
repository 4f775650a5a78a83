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
	"funlab.casa/omen/internal/tpm"
	"funlab.casa/omen/issuer"
	"funlab.casa/omen/tpmsim"
)

// A chip is a host with a TPM as machines have it, and a mount whose clock goes on by what that
// TPM needs for its commands.
type chip struct {
	*mount
	model    tpmsim.Model
	config   prover.Config
	commands *tpmsim.Counter
}

func newChip(t *testing.T, model tpmsim.Model) *chip {
	t.Helper()
	c := &chip{mount: newMount(t, storages(t)["transactional"], "mount-1"), model: model, commands: tpmsim.NewCounter(nil)}
	device := tpmsim.StartModel(t, model, func(needs time.Duration) {
		c.clock.Add(int64(needs))
		if needs > tpm.DefaultTimeout {
			t.Errorf("a command takes %s, and is given up after %s", needs, tpm.DefaultTimeout)
		}
	})
	c.config = prover.Config{Device: device, EventLog: prover.NoEventLog, StateDir: t.TempDir(), Observe: c.commands.Count}
	if model.EndorsementAuth {
		password, err := prover.NewAuthValue([]byte(tpmsim.HierarchyAuth))
		must.OK(t, err)
		c.config.EndorsementAuth = password
	}
	c.write("config", map[string]any{"virtual_roots": string(tpmsim.TestCA(t).PEM()), "audiences": audience})
	c.write("role/web", map[string]any{"way_in": "allow-list", "ek_classes": "virtual", "pcrs": "0,2,4,7"})
	return c
}

// with opens the TPM as one renewal does.
func (c *chip) with(do func(*prover.Prover) error) error {
	c.t.Helper()
	opened, err := prover.Open(c.t.Context(), c.config)
	must.OK(c.t, err)
	defer func() { must.OK(c.t, opened.Close()) }()
	return do(opened)
}

// prove is one conversation: nobody starts over.
func (c *chip) prove(p *prover.Prover, kind attest.Kind, keys ...*issuer.Key) error {
	c.t.Helper()
	request, err := p.Request(c.t.Context(), "web")
	if err != nil {
		return err
	}
	c.write("host/chip", map[string]any{"tpm_ids": string(p.TPMID()), "roles": "web"})
	challenge, err := c.challenge(*request)
	if err != nil {
		return err
	}
	if challenge.Kind != kind {
		c.t.Errorf("challenge of kind %s, want %s", challenge.Kind, kind)
	}
	claim := prover.Claim{Role: "web", Audience: audience, Resident: map[string]tpm.Blob{}}
	for _, key := range keys {
		claim.Keys = append(claim.Keys, key.SPKI())
		if blob := key.Resident(); blob != nil {
			claim.Resident[string(key.SPKI())] = *blob
		}
	}
	c.commands.Reset()
	login, err := p.Login(c.t.Context(), claim, &challenge)
	if err != nil {
		return err
	}
	_, err = c.login(*login)
	return err
}

// join is the first login, with a key that stays in the TPM and one that it seals. It gives the
// latter, and the file that it comes back from.
func (c *chip) join(p *prover.Prover) (sealed *issuer.Key, text []byte, err error) {
	ctx := c.t.Context()
	storage, err := p.Storage(ctx)
	if err != nil {
		return nil, nil, err
	}
	resident, err := issuer.NewKey(ctx, issuer.ModeResident, storage)
	must.OK(c.t, err)
	sealed, err = issuer.NewKey(ctx, issuer.ModeSealed, nil)
	must.OK(c.t, err)
	if err := c.prove(p, attest.KindActivate, resident, sealed); err != nil {
		return nil, nil, err
	}
	must.OK(c.t, p.Accepted())
	text, err = sealed.Seal(ctx, storage, issuer.Policy{})
	return sealed, text, err
}

// TestModels has a host join and renew with each TPM that was measured.
func TestModels(t *testing.T) {
	for _, model := range tpmsim.Models(t) {
		t.Run(model.Name, func(t *testing.T) {
			t.Parallel()
			c := newChip(t, model)
			var key *issuer.Key
			var text []byte
			err := c.with(func(p *prover.Prover) (err error) {
				key, text, err = c.join(p)
				return err
			})
			if slices.Contains(model.Lacks, "P-256") {
				if err == nil || !strings.Contains(err.Error(), "the TPM does not support this elliptic curve") {
					t.Errorf("a TPM without P-256: %v", err)
				}
				return
			}
			must.OK(t, err)
			must.OK(t, c.with(func(p *prover.Prover) error { return c.renew(p, key, text) }))
		})
	}
}

// renew is a login by a host on record: it costs a slow TPM one command.
func (c *chip) renew(p *prover.Prover, key *issuer.Key, text []byte) error {
	storage, err := p.RecordedStorage(c.t.Context())
	must.OK(c.t, err)
	_, err = issuer.Unseal(c.t.Context(), storage, text, key.SPKI())
	must.OK(c.t, err)
	err = c.prove(p, attest.KindKnown)
	if counts := c.commands.Counts(); c.commands.Total() != 1 && !c.model.OwnerAuth { // else the attestation key is made again
		c.t.Errorf("a renewal sent %v", counts)
	}
	return err
}

// TestSlowTPMIsAskedUnexpectedly: this host has a record and makes no endorsement key in advance,
// but the server asks for it. The first challenge ends meanwhile; the second one finds the key.
func TestSlowTPMIsAskedUnexpectedly(t *testing.T) {
	model := slices.MaxFunc(tpmsim.Models(t), func(a, b tpmsim.Model) int { return cmp.Compare(a.RSAKey, b.RSAKey) })
	model.KeepsEK = false
	c := newChip(t, model)
	must.OK(t, c.with(func(p *prover.Prover) error { return c.prove(p, attest.KindActivate) }))
	c.write("role/web", map[string]any{"always_activate": true})
	must.OK(t, c.with(func(p *prover.Prover) error {
		wantRefusal(t, c.prove(p, attest.KindActivate), attest.RuleFreshness)
		return c.prove(p, attest.KindActivate)
	}))
}
