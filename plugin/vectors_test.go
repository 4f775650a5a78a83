// SPDX-License-Identifier: Apache-2.0

package plugin

import (
	"encoding/hex"
	"strings"
	"testing"
	"time"

	"github.com/openbao/openbao/sdk/v2/logical"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/provertest"
)

// The plugin must give the same results for the recorded logins as package verify does. The
// recorded challenges were issued by another server, so the test seals a new challenge that
// contains each recorded secret.
func TestRecordedLoginVectors(t *testing.T) {
	for name, v := range provertest.Vectors(t, "../attest/testdata/vectors") {
		t.Run(name, func(t *testing.T) {
			m := newTestMount(t, new(logical.InmemStorage), "mount-1")
			m.backend.wallClock = func() time.Time { return v.Now }
			m.write("config", map[string]any{"virtual_roots": v.Roots, "audiences": v.Audiences})
			m.write("role/keylime", map[string]any{"way_in": "allow-list", "ek_classes": "virtual", "pcr_bank": v.Selection.Bank, "pcrs": v.Selection.PCRs})
			_, err := m.challenge(v.Request)
			if err != nil {
				wantRefusal(t, err, v.Expect.Rule)
				return
			}
			replayVector(t, m, v)
		})
	}
}

func replayVector(t *testing.T, m *testMount, v *provertest.Vector) {
	t.Helper()
	ak, err := attest.ParseAK(v.Request.AKPublic)
	must.OK(t, err)
	c, err := load[config](t.Context(), m.storage, configKey)
	must.OK(t, err)
	r, err := load[role](t.Context(), m.storage, rolePrefix+"keylime")
	must.OK(t, err)
	s := &challengeState{kind: v.Kind, ekClass: attest.ClassVirtual, roleNameHash: sha256Of("keylime"), roleHash: r.storedHash, configHash: c.storedHash, secret: [32]byte(v.S), selection: v.Selection}
	s.akX, s.akY = ak.Point()
	if v.Expect.Rule == "" {
		enrolVectorTPM(t, m, s, v, ak)
	}
	login := v.Login
	login.Challenge, err = m.backend.challenges.seal(s)
	must.OK(t, err)
	auth, err := m.login(login)
	if v.Expect.Rule != "" {
		wantRefusal(t, err, v.Expect.Rule)
		return
	}
	must.OK(t, err)
	if auth.Metadata["host"] != "spire" || auth.Metadata["boot"] != "accepted" {
		t.Errorf("metadata %v", auth.Metadata)
	}
}

// enrolVectorTPM creates a host record for the recorded TPM and its recorded PCR digest. If the
// challenge is of kind "known", it also pins the AK.
func enrolVectorTPM(t *testing.T, m *testMount, s *challengeState, v *provertest.Vector, ak *attest.AK) {
	t.Helper()
	m.write("host/spire", map[string]any{
		"tpm_ids": string(v.Expect.TPMID), "roles": "keylime", "pcr_digests": v.Expect.PCRDigest,
	})
	id, err := hex.DecodeString(strings.TrimPrefix(string(v.Expect.TPMID), "sha256-"))
	must.OK(t, err)
	s.tpmHash = [32]byte(id)
	if v.Kind == attest.KindKnown {
		x, y := ak.Point()
		defer m.dropCache()
		must.OK(t, setPin(t.Context(), m.storage, v.Expect.TPMID, ak, &pinRecord{AK: append(x[:], y[:]...)}))
	}
}
