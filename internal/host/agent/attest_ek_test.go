// SPDX-License-Identifier: Apache-2.0

package agent

import (
	"crypto/rand"
	"sync/atomic"
	"testing"
	"time"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/attest/verify"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/tpmsim"
)

// A challenge that was issued before a slow TPM created its EK has expired. Each challenge here holds the
// number of keys that were created before it.
func TestLoginUsesChallengeFromAfterEKCreation(t *testing.T) {
	for name, tc := range map[string]struct {
		keepsEK    bool
		keys       byte
		challenges int
	}{
		"only a certificate": {keys: 1, challenges: 3},
		"stored EK":          {keepsEK: true, challenges: 2},
	} {
		t.Run(name, func(t *testing.T) {
			s := newFakeBao(t, "event-log-needed") // the second login must reuse the key
			f := newLoginFixture(t, s)
			var keys atomic.Int32
			f.tpm.Device = tpmsim.StartModel(t, tpmsim.Model{KeepsEK: tc.keepsEK, RSAKey: time.Minute}, func(d time.Duration) { keys.Add(int32(d / time.Minute)) })
			roots := must.Get(verify.ParseRoots(map[attest.EKClass][]byte{attest.ClassVirtual: tpmsim.TestCA(t).PEM()}, nil))(t)
			s.makeChallenge = func(request *attest.ChallengeRequest) attest.Challenge {
				ek := must.Get(verify.CheckEK(request.EKCertificate, request.Intermediates, roots, time.Now()))(t)
				ak := must.Get(attest.ParseAK(request.AKPublic))(t)
				return attest.Challenge{
					Challenge: []byte{byte(keys.Load())}, Kind: attest.KindActivate, PCRSelection: attest.Selection{Bank: "sha256", PCRs: []int{0, 7}},
					Credential: must.Get(verify.Credential(rand.Reader, ek, ak, make([]byte, attest.SecretSize)))(t),
				}
			}

			must.Get(f.login(t, nil))(t)
			if got := s.countRequests("challenge"); keys.Load() != int32(tc.keys) || got != tc.challenges {
				t.Errorf("got %d keys and %d challenges, want %d and %d", keys.Load(), got, tc.keys, tc.challenges)
			}
			if s.logins[0].Challenge[0] != tc.keys {
				t.Error("the login's challenge is older than the EK")
			}
		})
	}
}
