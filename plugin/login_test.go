// SPDX-License-Identifier: Apache-2.0

package plugin

import (
	"bytes"
	"crypto/sha256"
	"crypto/x509"
	"encoding/hex"
	"maps"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/openbao/openbao/sdk/v2/logical"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/provertest"
)

func TestFirstLoginPinsAK(t *testing.T) {
	for name, s := range testStorages(t) {
		t.Run(name, func(t *testing.T) {
			f := newLoginFixture(t, s)
			if c := f.mustChallenge(f.spireTPM, "keylime"); c.Kind != attest.KindActivate {
				t.Fatalf("first challenge is of kind %s", c.Kind)
			}
			f.mustLogin(f.spireTPM, "keylime")
			pinned := f.snapshot()
			if c := f.mustChallenge(f.spireTPM, "keylime"); c.Kind != attest.KindKnown {
				t.Fatalf("second challenge is of kind %s", c.Kind)
			}
			f.mustLogin(f.spireTPM, "keylime")
			if !maps.Equal(pinned, f.snapshot()) {
				t.Error("a login with a pinned AK wrote something")
			}
			f.write("role/keylime", map[string]any{"always_activate": true})
			if c := f.mustChallenge(f.spireTPM, "keylime"); c.Kind != attest.KindActivate {
				t.Fatalf("always_activate gives kind %s", c.Kind)
			}
			f.mustLogin(f.spireTPM, "keylime")
		})
	}
}

func TestTokenProperties(t *testing.T) {
	f := newInmemLoginFixture(t)
	c := f.mustChallenge(f.spireTPM, "keylime")
	keys := [][]byte{{1}, {2}}
	auth, err := f.login(f.spireTPM.AnswerWith(t, c, attest.LoginRequest{V: 1, Role: "keylime", Audience: testAudience, Keys: keys}, nil))
	must.OK(t, err)
	firstHash, secondHash := sha256.Sum256(keys[0]), sha256.Sum256(keys[1])
	want := map[string]string{
		"host": "spire", "role": "keylime", "boot": "not-checked", "ek_class": "virtual",
		"key_sha256": hex.EncodeToString(firstHash[:]) + "," + hex.EncodeToString(secondHash[:]), "key_claim": "claimed,claimed",
	}
	if !maps.Equal(auth.Metadata, want) {
		t.Errorf("metadata %v", auth.Metadata)
	}
	if auth.Alias.Name != f.tpmID(f.spireTPM) || !maps.Equal(auth.Alias.Metadata, map[string]string{"host": "spire"}) {
		t.Errorf("alias %+v", auth.Alias)
	}
	if !slices.Equal(auth.Policies, []string{"keylime", "omen-host-spire"}) {
		t.Errorf("policies %v", auth.Policies)
	}
	if auth.TokenType != logical.TokenTypeBatch || auth.TTL != 2*time.Minute || auth.Renewable || auth.Period != 0 {
		t.Errorf("token %+v", auth)
	}
	f.write("role/keylime", map[string]any{"host_policy": false, "token_ttl": "15m", "token_type": "service"})
	auth = f.mustLogin(f.spireTPM, "keylime")
	if !slices.Equal(auth.Policies, []string{"keylime"}) || auth.TTL != 15*time.Minute || auth.Renewable {
		t.Errorf("token %+v", auth)
	}
	if _, exists := auth.Metadata["key_sha256"]; exists {
		t.Errorf("metadata of no keys: %v", auth.Metadata)
	}
}

func TestTokenIsBoundToClientAddress(t *testing.T) {
	f := newInmemLoginFixture(t)
	f.write("role/keylime", map[string]any{"token_strictly_bind_ip": true})
	auth := f.mustLogin(f.spireTPM, "keylime")
	if len(auth.BoundCIDRs) != 1 || auth.BoundCIDRs[0].String() != "192.0.2.7" {
		t.Errorf("bound to %v", auth.BoundCIDRs)
	}
	m := f.spireTPM.Answer(t, f.mustChallenge(f.spireTPM, "keylime"), "keylime", testAudience)
	_, err := f.backend.HandleRequest(t.Context(), &logical.Request{
		Operation: logical.UpdateOperation, Path: loginPath, Data: requestData(t, m), Storage: f.storage,
	})
	wantRefusal(t, err, attest.RuleInternal)
}

func TestRenewIsRejected(t *testing.T) {
	f := newInmemLoginFixture(t)
	auth := f.mustLogin(f.spireTPM, "keylime")
	resp, err := f.backend.HandleRequest(t.Context(), &logical.Request{Operation: logical.RenewOperation, Auth: auth, Storage: f.storage})
	must.OK(t, err)
	if !resp.IsError() || resp.Auth != nil {
		t.Errorf("renewal gives %+v", resp)
	}
}

// Each case changes one field of a valid challenge request.
func TestInvalidChallengeRequestIsRejected(t *testing.T) {
	f := newInmemLoginFixture(t)
	good := f.spireTPM.Request("keylime")
	expired := f.vendor.Certify(t, f.spireTPM.EK.Public(), func(x *x509.Certificate) { x.NotAfter = time.Now().Add(-time.Minute) })
	for _, tc := range []struct {
		name      string
		mutate    func(*attest.ChallengeRequest)
		mutateRaw func(map[string]any)
		want      attest.Rule
	}{
		{name: "version 2", mutate: func(m *attest.ChallengeRequest) { m.V = 2 }, want: attest.RuleSyntax},
		{name: "no certificate", mutate: func(m *attest.ChallengeRequest) { m.EKCertificate = nil }, want: attest.RuleSyntax},
		{name: "long certificate", mutate: func(m *attest.ChallengeRequest) { m.EKCertificate = make([]byte, 5000) }, want: attest.RuleSize},
		{name: "long AK", mutate: func(m *attest.ChallengeRequest) { m.AKPublic = make([]byte, 600) }, want: attest.RuleSize},
		{name: "six intermediates", mutate: func(m *attest.ChallengeRequest) { m.Intermediates = make([][]byte, 6) }, want: attest.RuleSize},
		{name: "unknown field", mutateRaw: func(d map[string]any) { d["host"] = "spire" }, want: attest.RuleSyntax},
		{name: "field of the login", mutateRaw: func(d map[string]any) { d["quote"] = "AA==" }, want: attest.RuleSyntax},
		{name: "field in upper case", mutateRaw: func(d map[string]any) { d["Role"] = "other" }, want: attest.RuleSyntax},
		{name: "not base64", mutateRaw: func(d map[string]any) { d["ak_public"] = "\x1b[2J" }, want: attest.RuleSyntax},
		{name: "version is text", mutateRaw: func(d map[string]any) { d["v"] = "\x1b[2J" }, want: attest.RuleSyntax},
		{name: "role is a list", mutateRaw: func(d map[string]any) { d["role"] = []any{"a", map[string]any{}} }, want: attest.RuleSyntax},
		{name: "empty", mutateRaw: func(d map[string]any) { clear(d) }, want: attest.RuleSyntax},
		{name: "no such role", mutate: func(m *attest.ChallengeRequest) { m.Role = "other" }, want: attest.RuleRole},
		{name: "AK with a flipped bit", mutate: func(m *attest.ChallengeRequest) { m.AKPublic[5] ^= 1 }, want: attest.RuleAKShape},
		{name: "software EK", mutate: func(m *attest.ChallengeRequest) { m.EKCertificate = provertest.SelfSign(t, f.spireTPM.EK) }, want: attest.RuleEKCertificate},
		{name: "expired EK", mutate: func(m *attest.ChallengeRequest) { m.EKCertificate = expired }, want: attest.RuleEKCertificate},
		{name: "malformed EK", mutate: func(m *attest.ChallengeRequest) { m.EKCertificate = []byte{0x30, 0x80} }, want: attest.RuleEKCertificate},
	} {
		t.Run(tc.name, func(t *testing.T) {
			m := good
			m.AKPublic = bytes.Clone(good.AKPublic)
			if tc.mutate != nil {
				tc.mutate(&m)
			}
			data := requestData(t, m)
			if tc.mutateRaw != nil {
				tc.mutateRaw(data)
			}
			_, err := f.request(logical.UpdateOperation, challengePath, data)
			wantRefusal(t, err, tc.want)
		})
	}
	if strings.Contains(f.logs.String(), "\x1b") {
		t.Error("the log has a client's escape sequence")
	}
}

func TestChallengeRejectsEKOfRemovedRoot(t *testing.T) {
	f := newInmemLoginFixture(t)
	f.mustChallenge(f.spireTPM, "keylime")
	f.write("config", map[string]any{"virtual_roots": ""})
	_, err := f.challenge(f.spireTPM.Request("keylime"))
	wantRefusal(t, err, attest.RuleEKCertificate)
	f.write("config", map[string]any{"virtual_roots": f.vendor.PEM()})
	f.mustChallenge(f.spireTPM, "keylime")
}

// Each case changes one field of a valid login. mutateQuote runs before the quote is signed.
// Package verify has more detailed cases.
func TestInvalidLoginIsRejected(t *testing.T) {
	f := newInmemLoginFixture(t)
	for _, tc := range []struct {
		name          string
		mutateQuote   func(*provertest.Attestation)
		mutateRequest func(*attest.LoginRequest)
		mutateRaw     func(map[string]any)
		wantKnown     attest.Rule // expected rule if the AK is pinned
		wantActivate  attest.Rule // expected rule on activation; defaults to wantKnown
	}{
		{name: "no quote", mutateRequest: func(m *attest.LoginRequest) { m.Quote = nil }, wantKnown: attest.RuleSyntax},
		{name: "long quote", mutateRequest: func(m *attest.LoginRequest) { m.Quote = make([]byte, 1025) }, wantKnown: attest.RuleSize},
		{name: "audience with escapes", mutateRequest: func(m *attest.LoginRequest) { m.Audience = "https://\x1b[2J" }, wantKnown: attest.RuleSyntax},
		{name: "unknown field", mutateRaw: func(d map[string]any) { d["tpm_id"] = f.tpmID(f.otherTPM) }, wantKnown: attest.RuleSyntax},
		{name: "challenge modified", mutateRequest: func(m *attest.LoginRequest) { m.Challenge[20] ^= 1 }, wantKnown: attest.RuleChallenge},
		{name: "counter modified", mutateRequest: func(m *attest.LoginRequest) { m.Challenge[7] ^= 1 }, wantKnown: attest.RuleChallenge},
		{name: "challenge cut", mutateRequest: func(m *attest.LoginRequest) { m.Challenge = m.Challenge[:sealedChallengeSize-1] }, wantKnown: attest.RuleChallenge},
		{name: "challenge with an extra byte", mutateRequest: func(m *attest.LoginRequest) { m.Challenge = append(m.Challenge, 0) }, wantKnown: attest.RuleChallenge},
		{name: "quote modified", mutateRequest: func(m *attest.LoginRequest) { m.Quote[70] ^= 1 }, wantKnown: attest.RuleSignature},
		{name: "signature of another key", mutateRequest: func(m *attest.LoginRequest) { m.Signature = f.otherTPM.Sign(t, m.Quote) }, wantKnown: attest.RuleSignature},
		{name: "forged magic", mutateQuote: func(a *provertest.Attestation) { a.Magic++ }, wantKnown: attest.RuleQuoteType},
		{name: "AK elsewhere", mutateQuote: func(a *provertest.Attestation) { a.Signer[5] ^= 1 }, wantKnown: attest.RuleAKHierarchy},
		{name: "extraData modified", mutateQuote: func(a *provertest.Attestation) { a.ExtraData[0] ^= 1 }, wantKnown: attest.RuleFreshness, wantActivate: attest.RuleEKAK},
		{name: "keys added", mutateRequest: func(m *attest.LoginRequest) { m.Keys = [][]byte{{1}} }, wantKnown: attest.RuleFreshness, wantActivate: attest.RuleEKAK},
		{name: "fewer PCRs", mutateQuote: func(a *provertest.Attestation) { a.Selections[0].Bitmap[0] = 1 }, wantKnown: attest.RulePCRSelection},
	} {
		for _, kind := range []attest.Kind{attest.KindActivate, attest.KindKnown} {
			want := tc.wantKnown
			if kind == attest.KindActivate && tc.wantActivate != "" {
				want = tc.wantActivate
			}
			t.Run(tc.name+" "+string(kind), func(t *testing.T) {
				f.write("role/keylime", map[string]any{"always_activate": kind == attest.KindActivate})
				f.mustLogin(f.spireTPM, "keylime")
				before := f.snapshot()
				m := f.spireTPM.AnswerWith(t, f.mustChallenge(f.spireTPM, "keylime"), attest.LoginRequest{V: 1, Role: "keylime", Audience: testAudience}, tc.mutateQuote)
				if tc.mutateRequest != nil {
					tc.mutateRequest(&m)
				}
				data := requestData(t, m)
				if tc.mutateRaw != nil {
					tc.mutateRaw(data)
				}
				resp, err := f.request(logical.UpdateOperation, loginPath, data)
				wantRefusal(t, err, want)
				if resp != nil {
					t.Errorf("response %+v with an error", resp)
				}
				if !maps.Equal(before, f.snapshot()) {
					t.Error("a refused login changed the storage")
				}
			})
		}
	}
	if strings.Contains(f.logs.String(), "\x1b") {
		t.Error("the log has a client's escape sequence")
	}
}

func TestWrongAudienceIsRejected(t *testing.T) {
	f := newInmemLoginFixture(t)
	// Simulate a relay attack: the host was tricked into proving itself to another server, which
	// forwards the proof.
	m := f.spireTPM.Answer(t, f.mustChallenge(f.spireTPM, "keylime"), "keylime", "https://evil.example:8200||auth/tpm")
	_, err := f.login(m)
	wantRefusal(t, err, attest.RuleAudience)
	f.write("config", map[string]any{"audiences": []string{}})
	f.wantLoginRejected(f.spireTPM, "keylime", attest.RuleAudience)
}

// Only the host records determine which TPM may log in with which role.
func TestLoginRequiresHostRecordWithRole(t *testing.T) {
	for name, s := range testStorages(t) {
		t.Run(name, func(t *testing.T) {
			f := newLoginFixture(t, s)
			f.write("role/strong", map[string]any{"way_in": "allow-list", "ek_classes": "virtual", "pcrs": "0"})
			f.wantLoginRejected(f.otherTPM, "keylime", attest.RuleHostUnknown)
			f.wantLoginRejected(f.spireTPM, "strong", attest.RuleRole)

			f.write("host/auth", map[string]any{"tpm_ids": []string{f.tpmID(f.otherTPM)}, "roles": "strong"})
			f.mustLogin(f.otherTPM, "strong")
			f.wantLoginRejected(f.otherTPM, "keylime", attest.RuleRole)

			f.mustRequest(logical.DeleteOperation, "host/auth", nil)
			f.wantLoginRejected(f.otherTPM, "strong", attest.RuleHostDisabled)

			f.deleteTombstone(f.otherTPM)
			f.wantLoginRejected(f.otherTPM, "strong", attest.RuleHostUnknown)
			f.write("host/auth", map[string]any{"tpm_ids": []string{f.tpmID(f.otherTPM)}})
			f.wantLoginRejected(f.otherTPM, "strong", attest.RuleRole)
		})
	}
}

func TestReservedTPMIDCannotLogIn(t *testing.T) {
	f := newInmemLoginFixture(t)
	f.write("host/spire", map[string]any{"tpm_ids": []string{f.tpmID(f.spireTPM), f.tpmID(f.otherTPM)}})
	f.mustLogin(f.spireTPM, "keylime")
	f.wantLoginRejected(f.otherTPM, "keylime", attest.RuleTPMTaken)
}

// This simulates one TPM with two EKs: the second EK presents the AK that is pinned to the first.
func TestAKPinnedToAnotherTPMIsRejected(t *testing.T) {
	for name, s := range testStorages(t) {
		t.Run(name, func(t *testing.T) {
			f := newLoginFixture(t, s)
			f.mustLogin(f.spireTPM, "keylime")
			f.write("host/auth", map[string]any{"tpm_ids": f.tpmID(f.otherTPM), "roles": "keylime"})
			f.otherTPM.StealAK(f.spireTPM)
			f.wantLoginRejected(f.otherTPM, "keylime", attest.RuleTPMTaken)
			f.mustRequest(logical.DeleteOperation, "host/spire", nil)
			// The deleted host's tombstone still reserves the AK.
			f.wantLoginRejected(f.otherTPM, "keylime", attest.RuleTPMTaken)
			f.deleteTombstone(f.spireTPM)
			f.mustLogin(f.otherTPM, "keylime")
		})
	}
}

// A new AK must pass credential activation, and then replaces the previously pinned AK.
func TestNewAKNeedsActivation(t *testing.T) {
	f := newInmemLoginFixture(t)
	f.mustLogin(f.spireTPM, "keylime")
	before := f.storedKeys()
	known := f.mustChallenge(f.spireTPM, "keylime")
	old := *f.spireTPM
	f.spireTPM.NewAK(t)
	if c := f.mustChallenge(f.spireTPM, "keylime"); c.Kind != attest.KindActivate {
		t.Fatalf("another AK gets kind %s", c.Kind)
	}
	f.mustLogin(f.spireTPM, "keylime")
	if len(f.storedKeys()) != len(before) {
		t.Errorf("stored: %v, before: %v", f.storedKeys(), before)
	}
	// The old AK was pinned when this challenge was issued, but no longer is.
	_, err := f.login(old.Answer(t, known, "keylime", testAudience))
	wantRefusal(t, err, attest.RuleState)
}

func TestLoginRechecksRecordsAfterChallenge(t *testing.T) {
	for _, tc := range []struct {
		name   string
		change func(*loginFixture)
		want   attest.Rule
	}{
		{"role changed", func(f *loginFixture) { f.write("role/keylime", map[string]any{"token_ttl": 60}) }, attest.RuleState},
		{"role deleted", func(f *loginFixture) { f.mustRequest(logical.DeleteOperation, "role/keylime", nil) }, attest.RuleState},
		{"pin gone", func(f *loginFixture) {
			f.mustRequest(logical.DeleteOperation, "host/spire", nil)
			f.deleteTombstone(f.spireTPM)
			f.write("host/spire", map[string]any{"tpm_ids": f.tpmID(f.spireTPM), "roles": "keylime"})
		}, attest.RuleState},
		{"host deleted", func(f *loginFixture) { f.mustRequest(logical.DeleteOperation, "host/spire", nil) }, attest.RuleHostDisabled},
		{"host quarantined", func(f *loginFixture) { f.write("host/spire/quarantine", nil) }, attest.RuleHostDisabled},
		{"role taken away", func(f *loginFixture) { f.write("host/spire", map[string]any{"roles": ""}) }, attest.RuleRole},
		{"TPM given to another host", func(f *loginFixture) {
			f.mustRequest(logical.DeleteOperation, "host/spire", nil)
			f.deleteTombstone(f.spireTPM)
			f.write("host/other", map[string]any{"tpm_ids": f.tpmID(f.spireTPM), "roles": ""})
		}, attest.RuleRole},
		{"audience removed", func(f *loginFixture) { f.write("config", map[string]any{"audiences": ""}) }, attest.RuleAudience},
		{"role written again as it was", func(f *loginFixture) { f.write("role/keylime", map[string]any{"pcrs": "0,2,4,7"}) }, ""},
	} {
		t.Run(tc.name, func(t *testing.T) {
			f := newInmemLoginFixture(t)
			f.mustLogin(f.spireTPM, "keylime")
			c := f.mustChallenge(f.spireTPM, "keylime")
			tc.change(f)
			_, err := f.login(f.spireTPM.Answer(t, c, "keylime", testAudience))
			if tc.want == "" {
				must.OK(t, err)
				return
			}
			wantRefusal(t, err, tc.want)
		})
	}
}

func TestLoginEnforcesHostPCRDigests(t *testing.T) {
	f := newInmemLoginFixture(t)
	zeroPCRsDigest := sha256.Sum256(make([]byte, 4*32))
	accepted := hex.EncodeToString(zeroPCRsDigest[:])
	f.write("host/spire", map[string]any{"pcr_digests": []string{strings.Repeat("ab", 32), strings.ToUpper(accepted)}})
	if auth := f.mustLogin(f.spireTPM, "keylime"); auth.Metadata["boot"] != "accepted" {
		t.Errorf("metadata %v", auth.Metadata)
	}
	f.write("host/spire", map[string]any{"pcr_digests": strings.Repeat("ab", 32)})
	f.wantLoginRejected(f.spireTPM, "keylime", attest.RuleEventLogNeeded)
	m := attest.LoginRequest{V: 1, Role: "keylime", Audience: testAudience, PCRs: make([][]byte, 4)}
	for i := range m.PCRs {
		m.PCRs[i] = make([]byte, 32)
	}
	_, err := f.login(f.spireTPM.AnswerWith(t, f.mustChallenge(f.spireTPM, "keylime"), m, nil))
	wantRefusal(t, err, attest.RuleBootPolicy)
}

// An index entry does not admit a TPM if the host record is missing or lists another TPM.
func TestDanglingIndexEntryDeniesLogin(t *testing.T) {
	f := newInmemLoginFixture(t)
	must.OK(t, f.storage.Delete(t.Context(), "host/spire"))
	f.dropCache()
	f.wantLoginRejected(f.spireTPM, "keylime", attest.RuleHostUnknown)
	must.OK(t, save(t.Context(), f.storage, "host/spire", host{TPMIDs: []attest.TPMID{attest.TPMID(f.tpmID(f.otherTPM))}, Roles: []string{"keylime"}}))
	f.dropCache()
	f.wantLoginRejected(f.spireTPM, "keylime", attest.RuleHostUnknown)
}

// The host gets only the rule of a refusal. The detail goes to the log.
func TestRefusalDetailIsOnlyLogged(t *testing.T) {
	f := newInmemLoginFixture(t)
	f.wantLoginRejected(f.otherTPM, "keylime", attest.RuleHostUnknown)
	log := f.logs.String()
	if !strings.Contains(log, `"rule":"host-unknown"`) || !strings.Contains(log, f.tpmID(f.otherTPM)) {
		t.Errorf("log: %s", log)
	}
}

func TestPathsReturnHelp(t *testing.T) {
	f := newInmemLoginFixture(t)
	for _, path := range []string{"", "config", "role/x", "role/", "host/x", "host/", "challenge", "login"} {
		if resp := f.mustRequest(logical.HelpOperation, path, nil); resp.Data["help"] == "" {
			t.Errorf("no help for %q", path)
		}
	}
}
