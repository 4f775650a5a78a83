// SPDX-License-Identifier: Apache-2.0

package host_test

import (
	"bytes"
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/attest/host"
	"funlab.casa/omen/internal/testutil/testenv"
	"funlab.casa/omen/tpmsim"
)

func TestInvalidChallengeSendsNoTPMCommand(t *testing.T) {
	testenv.Require(t, testenv.Swtpm())
	h := newTestHost(t, tpmsim.Start(t))
	h.renew(t, attest.KindKnown)
	all := make([]int, 25)
	for i := range all {
		all[i] = i
	}
	for name, mutate := range map[string]func(*attest.Challenge){
		"SHA-1 bank":       func(c *attest.Challenge) { c.PCRSelection.Bank = "sha1" },
		"no PCRs":          func(c *attest.Challenge) { c.PCRSelection.PCRs = nil },
		"too many PCRs":    func(c *attest.Challenge) { c.PCRSelection.PCRs = all },
		"PCR 24":           func(c *attest.Challenge) { c.PCRSelection.PCRs = []int{24} },
		"unknown kind":     func(c *attest.Challenge) { c.Kind = "trust-me" },
		"short nonce":      func(c *attest.Challenge) { c.Nonce = c.Nonce[:16] },
		"both kinds":       func(c *attest.Challenge) { c.Credential = &attest.Credential{Blob: []byte{1}, Secret: []byte{1}} },
		"no challenge":     func(c *attest.Challenge) { c.Challenge = nil },
		"a long challenge": func(c *attest.Challenge) { c.Challenge = make([]byte, attest.MaxChallenge+1) },
	} {
		t.Run(name, func(t *testing.T) {
			h.withProver(t, func(prover *host.Prover) {
				request, err := prover.Request(t.Context(), "keylime")
				if err != nil {
					t.Fatal(err)
				}
				challenge := newFakeServer(attest.KindKnown).challenge(t, request)
				mutate(challenge)
				if _, err := prover.Login(t.Context(), host.Claim{Role: "keylime", Audience: audience}, challenge); err == nil {
					t.Error("answered")
				}
				if h.commands.Total() != 0 {
					t.Errorf("sent %v", h.commands.Counts())
				}
			})
		})
	}
}

func TestLoginRejectsCredentialForOtherKeys(t *testing.T) {
	testenv.Require(t, testenv.Swtpm())
	devices := tpmsim.StartN(t, 2)
	h := newTestHost(t, devices[0])
	otherHost := newTestHost(t, devices[1])
	var foreignRequest *attest.ChallengeRequest
	otherHost.withProver(t, func(prover *host.Prover) {
		var err error
		if foreignRequest, err = prover.Request(t.Context(), "keylime"); err != nil {
			t.Fatal(err)
		}
	})
	for name, mutate := range map[string]func(*attest.ChallengeRequest){
		"for another attestation key": func(r *attest.ChallengeRequest) { r.AKPublic = foreignRequest.AKPublic },
		"for another TPM":             func(r *attest.ChallengeRequest) { r.EKCertificate = foreignRequest.EKCertificate },
	} {
		t.Run(name, func(t *testing.T) {
			h.withProver(t, func(prover *host.Prover) {
				request, err := prover.Request(t.Context(), "keylime")
				if err != nil {
					t.Fatal(err)
				}
				mutate(request)
				challenge := newFakeServer(attest.KindActivate).challenge(t, request)
				_, err = prover.Login(t.Context(), host.Claim{Role: "keylime", Audience: audience}, challenge)
				if err == nil || errors.Is(err, host.ErrStartOver) || !strings.Contains(err.Error(), "activate credential") {
					t.Errorf("error is %v", err)
				}
			})
		})
	}
}

func TestLoginRejectsInvalidClaim(t *testing.T) {
	testenv.Require(t, testenv.Swtpm())
	h := newTestHost(t, tpmsim.Start(t))
	for name, claim := range map[string]host.Claim{
		"no audience":       {Role: "keylime"},
		"bad role":          {Role: "../keylime", Audience: audience},
		"a key twice":       {Role: "keylime", Audience: audience, Keys: [][]byte{spkiA, spkiA}},
		"too many keys":     {Role: "keylime", Audience: audience, Keys: make([][]byte, attest.MaxKeys+1)},
		"an audience of \n": {Role: "keylime", Audience: audience + "\n"},
	} {
		t.Run(name, func(t *testing.T) {
			h.withProver(t, func(prover *host.Prover) {
				request, err := prover.Request(t.Context(), "keylime")
				if err != nil {
					t.Fatal(err)
				}
				if _, err := prover.Login(t.Context(), claim, newFakeServer(attest.KindKnown).challenge(t, request)); err == nil {
					t.Error("answered")
				}
			})
		})
	}
	h.withProver(t, func(prover *host.Prover) {
		if _, err := prover.Request(t.Context(), "Key Lime"); err == nil {
			t.Error("a request for a role with a space in its name")
		}
	})
}

func TestLoginFailsWithoutPriorRequest(t *testing.T) {
	testenv.Require(t, testenv.Swtpm())
	h := newTestHost(t, tpmsim.Start(t))
	h.withProver(t, func(prover *host.Prover) {
		challenge := &attest.Challenge{
			Challenge: []byte("sealed"), Kind: attest.KindKnown, Nonce: make([]byte, attest.SecretSize),
			PCRSelection: attest.Selection{Bank: "sha256", PCRs: []int{0}},
		}
		if _, err := prover.Login(t.Context(), host.Claim{Role: "keylime", Audience: audience}, challenge); err == nil {
			t.Error("answered a challenge that was never requested")
		}
	})
}

func TestLoginValidatesEventLog(t *testing.T) {
	testenv.Require(t, testenv.Swtpm())
	h := newTestHost(t, tpmsim.Start(t))
	h.config.EventLog = host.NoEventLog
	if proof := h.renew(t, attest.KindKnown); !bytes.Equal(proof.EventLogHash, make([]byte, 32)) {
		t.Errorf("without a log, its hash is %x", proof.EventLogHash)
	}
	dir := t.TempDir()
	for name, content := range map[string][]byte{"empty": {}, "long": make([]byte, 1<<20+1)} {
		if err := os.WriteFile(filepath.Join(dir, name), content, 0o600); err != nil {
			t.Fatal(err)
		}
	}
	for _, name := range []string{"empty", "long", "missing"} {
		h.config.EventLog = filepath.Join(dir, name)
		if err := h.tryLogin(t, newFakeServer(attest.KindKnown)); err == nil || !strings.Contains(err.Error(), "read event log") {
			t.Errorf("%s log: %v", name, err)
		}
		if h.commands.Total() != 0 {
			t.Errorf("%s log: sent %v", name, h.commands.Counts())
		}
	}
	h.config.EventLog = filepath.Join(dir, "most")
	if err := os.WriteFile(h.config.EventLog, make([]byte, 1<<20), 0o600); err != nil {
		t.Fatal(err)
	}
	h.renew(t, attest.KindKnown)
}
