// SPDX-License-Identifier: Apache-2.0

package agent

import (
	"bytes"
	"context"
	"crypto"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rsa"
	"encoding/base64"
	"errors"
	"fmt"
	"math/big"
	"path/filepath"
	"slices"

	"github.com/google/go-tpm/tpm2"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/attest/quarantine"
	"funlab.casa/omen/install/probe"
	"funlab.casa/omen/install/remedy"
	"funlab.casa/omen/internal/alarm"
	"funlab.casa/omen/internal/bao"
)

// Warden asks Keylime which hosts it fails, and OpenBao to quarantine them. It may be used beside
// looks and renewals.
type Warden struct {
	agent *Agent
	set   set // Keylime's
}

// Warden returns the one of a host with quarantine = true. The goroutine that looks and renews calls it.
func (a *Agent) Warden() *Warden {
	w := &Warden{a, a.sets()[0]}
	w.set.install.Sign = func(ctx context.Context, key, digest []byte) ([]byte, error) {
		if err := a.turn.Acquire(ctx, 1); err != nil {
			return nil, err
		}
		defer a.turn.Release(1)
		return a.signInTPM(ctx, key, digest)
	}
	return w
}

// Failing returns the agents that the verifier has failed, each with the reason.
func (w *Warden) Failing(ctx context.Context) (failing map[string]string, err error) {
	err = w.set.install.AsTenant(ctx, w.set.items, func(verifier, _ *probe.Client) error {
		failing, err = verifier.Failing(ctx)
		return err
	})
	return failing, err
}

// ErrNoTPM means that the registrar does not know in which TPM an agent's key is.
var ErrNoTPM = errors.New("its TPM is not known")

// TPMOf returns the ID of the TPM that has answered the registrar's challenge to an agent. Anybody
// can register any endorsement key, but the registrar shows an agent only after that answer. The
// certificate of the key is not used, since no challenge is made to it.
func (w *Warden) TPMOf(ctx context.Context, agent string) (attest.TPMID, error) {
	var key string
	err := w.set.install.AsTenant(ctx, w.set.items, func(_, registrar *probe.Client) (err error) {
		key, err = registrar.EndorsementKey(ctx, agent)
		return err
	})
	if probe.NotFound(err) {
		return "", fmt.Errorf("%w: the registrar has no activated registration of it", ErrNoTPM)
	} else if err != nil {
		return "", fmt.Errorf("ask the registrar: %w", err)
	}
	return idOfPublic(key)
}

// idOfPublic returns the TPM ID of a TPM2B_PUBLIC in base64. It parses nothing: it takes each kind of key
// from the end, and compares all bytes with the standard public area of that key.
func idOfPublic(text string) (attest.TPMID, error) {
	if area, err := base64.StdEncoding.DecodeString(text); err == nil {
		for _, key := range keysAtEnd(area) {
			if public, err := attest.EKPublic(key); err == nil && bytes.Equal(tpm2.Marshal(tpm2.New2B(*public)), area) {
				return attest.NewTPMID(key)
			}
		}
	}
	return "", fmt.Errorf("%w: its endorsement key is not a standard one of RSA-2048, P-256 or P-384", ErrNoTPM)
}

// keysAtEnd returns the keys that a public area may end with: a modulus, or X and Y with their lengths.
func keysAtEnd(area []byte) (keys []crypto.PublicKey) {
	if start := len(area) - 256; start >= 0 {
		keys = append(keys, &rsa.PublicKey{N: new(big.Int).SetBytes(area[start:]), E: 65537})
	}
	for size, curve := range map[int]elliptic.Curve{32: elliptic.P256(), 48: elliptic.P384()} {
		if x := len(area) - 2*size - 2; x >= 0 {
			point := slices.Concat([]byte{4}, area[x:x+size], area[x+size+2:])
			if key, err := ecdsa.ParseUncompressedPublicKey(curve, point); err == nil {
				keys = append(keys, key)
			}
		}
	}
	return keys
}

// LogIn returns a session for Quarantine.
func (w *Warden) LogIn(ctx context.Context) (*bao.Session, error) {
	session, _, err := w.agent.TryLogin(ctx)
	return session, err
}

// Quarantine asks OpenBao to quarantine a host.
func (w *Warden) Quarantine(ctx context.Context, s *bao.Session, r quarantine.Request) (quarantine.Answer, error) {
	answer, err := w.agent.bao.Quarantine(ctx, s, r)
	if Refused(err) {
		hint := "the policy of this host needs update on " + quarantine.Path(w.agent.config.OpenBao.AuthPath) +
			", which quarantine = true in fleet.toml gives it; the plugin has to be newer than v0.2"
		err = remedy.Errorf(hint, "%w: %s", ErrMayNotQuarantine, err.Error()) // wrapped, it would bring the hint of a renewal
	}
	return answer, err
}

// ErrMayNotQuarantine means that a policy or a plugin does not know such requests.
var ErrMayNotQuarantine = errors.New("this host may not quarantine others")

const watchedName = "keylime-alarms"

// Raise replaces the alarms about Keylime. They are kept on the disk, for status and for the next start.
func (w *Warden) Raise(alarms []Alarm) error { return w.agent.writeState(watchedName, alarms) }

// raiseWatched adds the alarms that the Warden has raised.
func (a *Agent) raiseWatched(s *State) {
	var alarms []Alarm
	if err := readJSON(filepath.Join(a.tpm.StateDir, watchedName), &alarms); err != nil {
		s.raise(AlarmVerifier, alarm.Warning, "", "cannot read the saved alarms about Keylime: "+err.Error())
	}
	for _, one := range alarms {
		s.Warn(one)
	}
}
