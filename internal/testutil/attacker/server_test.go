// SPDX-License-Identifier: Apache-2.0

package attacker_test

import (
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"sync"
	"testing"
	"time"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/attest/bootpolicy"
	"funlab.casa/omen/attest/verify"
	"funlab.casa/omen/internal/testutil/attacker"
	"funlab.casa/omen/internal/testutil/must"
)

const audience = "https://spire.funlab.casa:8200||auth/tpm"

// fakeServer is a minimal in-memory server built on package verify. It shows that the attacks do
// not depend on the auth method.
type fakeServer struct {
	roots *verify.Roots

	mu         sync.Mutex
	hosts      map[attest.TPMID]*hostRecord
	challenges map[string]*issuedChallenge
}

// hostRecord is the state that fakeServer stores for an enrolled host.
type hostRecord struct {
	ak             *attest.AK
	lastQuote      verify.Quote
	acceptedDigest [32]byte // PCR digest of the last accepted login
}

// issuedChallenge is the state that fakeServer stores for a challenge it has issued.
type issuedChallenge struct {
	verify.Challenge
	role string
	ek   *verify.EK
	used bool
}

// testRoles defines the roles of fakeServer. Each role has a PCR selection, and may require the
// event log.
var testRoles = map[string]struct {
	selection attest.Selection
	readsLog  bool
}{
	"plain":   {attest.Selection{Bank: "sha256", PCRs: []int{0, 2, 4, 7}}, false},
	"logged":  {attest.Selection{Bank: "sha384", PCRs: []int{0, 1, 2, 3, 4, 6, 7}}, true},
	"foreign": {attest.Selection{Bank: "sha256", PCRs: []int{0}}, false},
}

func newFakeServer(t testing.TB, vendor *attacker.Vendor) *fakeServer {
	t.Helper()
	roots, err := verify.ParseRoots(map[attest.EKClass][]byte{attest.ClassVirtual: []byte(vendor.PEM())}, nil)
	must.OK(t, err)
	return &fakeServer{roots: roots, hosts: map[attest.TPMID]*hostRecord{}, challenges: map[string]*issuedChallenge{}}
}

func (s *fakeServer) enrol(_ context.Context, t *attacker.TPM) error {
	id, err := t.ID()
	s.mu.Lock()
	defer s.mu.Unlock()
	s.hosts[id] = new(hostRecord)
	return err
}

// serve implements attacker.Handler.
func (s *fakeServer) serve(_ context.Context, path string, message []byte) (*attacker.Response, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	var resp any
	var err error
	if path == "challenge" {
		resp, err = s.challenge(message)
	} else {
		err = s.login(message)
	}
	if refusal, ok := errors.AsType[*attest.Refusal](err); ok {
		return &attacker.Response{Status: refusal.Rule.Status(), Errors: []string{refusal.Public()}}, nil
	}
	if err != nil {
		return nil, err
	}
	if resp == nil {
		return &attacker.Response{Status: 200, Auth: json.RawMessage(`{}`)}, nil
	}
	data, err := json.Marshal(resp)
	return &attacker.Response{Status: 200, Data: data}, err
}

func (s *fakeServer) challenge(message []byte) (*attest.Challenge, error) {
	m, err := decodeViaMap(message, attest.DecodeChallengeRequest)
	if err != nil {
		return nil, err
	}
	issued := &issuedChallenge{role: m.Role, Kind: attest.KindActivate}
	if issued.AK, err = attest.ParseAK(m.AKPublic); err != nil {
		return nil, err
	}
	role, ok := testRoles[m.Role]
	if !ok {
		return nil, attest.Refuse(attest.RuleRole, "no such role")
	}
	if m.EKPublic != nil {
		issued.ek, err = verify.CheckEKPublic(m.EKPublic)
	} else {
		issued.ek, err = verify.CheckEK(m.EKCertificate, m.Intermediates, s.roots, time.Now())
	}
	if err != nil {
		return nil, err
	}
	issued.Selection = role.selection
	issued.Secret = make([]byte, attest.SecretSize)
	token := make([]byte, 32)
	_, _ = rand.Read(issued.Secret)
	_, _ = rand.Read(token)
	s.challenges[string(token)] = issued
	c := &attest.Challenge{Challenge: token, PCRSelection: issued.Selection, Kind: issued.Kind}
	if h := s.hosts[issued.ek.TPMID]; h != nil && h.ak != nil && string(h.ak.Name()) == string(issued.AK.Name()) {
		issued.Kind = attest.KindKnown
		c.Kind = attest.KindKnown
		c.Nonce = issued.Secret
		return c, nil
	}
	c.Credential, err = verify.Credential(rand.Reader, issued.ek, issued.AK, issued.Secret)
	return c, err
}

func (s *fakeServer) login(message []byte) error {
	m, err := decodeViaMap(message, attest.DecodeLoginRequest)
	if err != nil {
		return err
	}
	issued := s.challenges[string(m.Challenge)]
	switch {
	case issued == nil || issued.role != m.Role:
		return attest.Refuse(attest.RuleChallenge, "not issued by this server")
	case issued.used:
		return attest.Refuse(attest.RuleFreshness, "used")
	}
	issued.used = true
	q, err := verify.Login(m, issued.Challenge, []string{audience})
	if err != nil {
		return err
	}
	return s.admit(m, issued, q)
}

func (s *fakeServer) admit(m *attest.LoginRequest, issued *issuedChallenge, q *verify.Quote) error {
	h := s.hosts[issued.ek.TPMID]
	for id, otherHost := range s.hosts {
		if id != issued.ek.TPMID && otherHost.ak != nil && string(otherHost.ak.Name()) == string(issued.AK.Name()) {
			return attest.Refuse(attest.RuleTPMTaken, "AK of %s", id)
		}
	}
	switch {
	case issued.ek.Class == attest.ClassUncertified:
		return attest.Refuse(attest.RuleEKCertificate, "EK is not certified")
	case h == nil:
		return attest.Refuse(attest.RuleHostUnknown, "not listed")
	case m.Ticket != nil:
		return attest.Refuse(attest.RuleTicket, "not issued by this server")
	case m.Role == "foreign":
		return attest.Refuse(attest.RuleRole, "not of this host")
	case issued.Kind == attest.KindKnown && (h.ak == nil || string(h.ak.Name()) != string(issued.AK.Name())):
		return attest.Refuse(attest.RuleState, "pin is gone")
	case countersDecreased(&h.lastQuote, q):
		return attest.Refuse(attest.RuleClone, "counters went back")
	}
	if testRoles[m.Role].readsLog && h.acceptedDigest != q.PCRDigest {
		if err := checkEventLog(m, issued, q); err != nil {
			return err
		}
	}
	h.ak = issued.AK
	h.lastQuote = *q
	h.acceptedDigest = q.PCRDigest
	return nil
}

func countersDecreased(last, q *verify.Quote) bool {
	if last.ResetCount != q.ResetCount {
		return q.ResetCount < last.ResetCount
	}
	if last.RestartCount != q.RestartCount {
		return q.RestartCount < last.RestartCount
	}
	return q.Clock < last.Clock
}

func checkEventLog(m *attest.LoginRequest, issued *issuedChallenge, q *verify.Quote) error {
	if m.PCRs == nil {
		return attest.Refuse(attest.RuleEventLogNeeded, "no PCR values")
	}
	if h := hashForBank(m.EventLog); m.EventLog == nil || string(h) != string(m.EventLogHash) {
		return attest.Refuse(attest.RuleEventLog, "not the quoted one")
	}
	_, err := bootpolicy.Observe(issued.Selection, m.PCRs, q.PCRDigest, m.EventLog)
	return err
}

// decodeViaMap decodes a message as OpenBao and the plugin do: it unmarshals the JSON into a map,
// marshals the map again, and decodes the result.
func decodeViaMap[M any](message []byte, decode func([]byte) (*M, error)) (*M, error) {
	fields := map[string]any{}
	if err := json.Unmarshal(message, &fields); err != nil {
		return nil, err
	}
	reencoded, err := json.Marshal(fields)
	if err != nil {
		return nil, err
	}
	if _, wrongCase := fields["Role"]; wrongCase {
		return nil, attest.Refuse(attest.RuleSyntax, "unknown field")
	}
	return decode(reencoded)
}
