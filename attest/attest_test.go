// SPDX-License-Identifier: Apache-2.0

package attest

import (
	"bytes"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/rsa"
	"crypto/sha512"
	"encoding/binary"
	"encoding/json"
	"errors"
	"strings"
	"testing"

	"github.com/google/go-tpm/tpm2"

	"funlab.casa/omen/internal/testutil/must"
)

// wantRule fails the test unless err is a refusal with the rule want. If want is empty, err must be
// nil.
func wantRule(t *testing.T, err error, want Rule) {
	t.Helper()
	var r *Refusal
	switch {
	case want == "" && err != nil:
		t.Fatalf("refused: %v", err)
	case want == "":
	case !errors.As(err, &r):
		t.Fatalf("got %v, want a refusal %s", err, want)
	case r.Rule != want:
		t.Fatalf("got rule %s (%s), want %s", r.Rule, r.Detail, want)
	}
}

func newTestAK(t *testing.T) *AK {
	t.Helper()
	k, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	must.OK(t, err)
	point, err := k.PublicKey.Bytes()
	must.OK(t, err)
	ak, err := AKFromPoint([32]byte(point[1:33]), [32]byte(point[33:]))
	must.OK(t, err)
	return ak
}

func TestParseAK(t *testing.T) {
	valid := newTestAK(t).Public()
	parsed, err := ParseAK(valid)
	wantRule(t, err, "")
	if !bytes.Equal(parsed.Public(), valid) {
		t.Fatal("public area changed in a round trip")
	}
	for name, mutate := range map[string]func([]byte) []byte{
		"empty":              func([]byte) []byte { return nil },
		"trailing byte":      func(b []byte) []byte { return append(b, 0) },
		"cut":                func(b []byte) []byte { return b[:len(b)-1] },
		"RSA":                func(b []byte) []byte { b[1] = 1; return b },
		"unrestricted":       func(b []byte) []byte { b[5] &^= 1; return b },
		"decrypting":         func(b []byte) []byte { b[5] |= 2; return b },
		"exportable":         func(b []byte) []byte { b[7] &^= 2; return b },
		"imported":           func(b []byte) []byte { b[7] &^= 0x20; return b },
		"another policy":     func(b []byte) []byte { b[12] ^= 1; return b },
		"another scheme":     func(b []byte) []byte { b[len(b)-73] ^= 1; return b },
		"off the curve":      func(b []byte) []byte { b[len(b)-1] ^= 1; return b },
		"short coordinate":   func(b []byte) []byte { b[len(b)-67] = 31; return b },
		"a client-sent Name": func(b []byte) []byte { return append([]byte{0, 0x0b}, b...) },
	} {
		t.Run(name, func(t *testing.T) {
			_, err := ParseAK(mutate(bytes.Clone(valid)))
			wantRule(t, err, RuleAKShape)
		})
	}
}

// TestAKNameMatchesGoTPM compares the AK's Name with the Name that go-tpm computes. An independent
// implementation is needed, because Omen's host and server could both compute the same wrong Name.
func TestAKNameMatchesGoTPM(t *testing.T) {
	ak := newTestAK(t)
	public, err := tpm2.Unmarshal[tpm2.TPMTPublic](ak.Public())
	must.OK(t, err)
	name, err := tpm2.ObjectName(public)
	must.OK(t, err)
	if !bytes.Equal(name.Buffer, ak.Name()) {
		t.Fatalf("Name %x, go-tpm says %x", ak.Name(), name.Buffer)
	}
}

func TestEKPolicyB384Digest(t *testing.T) {
	h := sha512.New384()
	h.Write(make([]byte, sha512.Size384))
	h.Write(binary.BigEndian.AppendUint32(nil, uint32(tpm2.TPMCCPolicyOR)))
	h.Write(EKPolicyA384)
	h.Write(EKPolicyC384)
	if got := h.Sum(nil); !bytes.Equal(got, ekPolicyB384) {
		t.Fatalf("PolicyOR of A and C is %x", got)
	}
}

func TestEKPublicRejectsWeakKeys(t *testing.T) {
	weak, err := rsa.GenerateKey(rand.Reader, 1024)
	must.OK(t, err)
	valid, err := rsa.GenerateKey(rand.Reader, 2048)
	must.OK(t, err)
	p224, err := ecdsa.GenerateKey(elliptic.P224(), rand.Reader)
	must.OK(t, err)
	_, err = EKPublic(&weak.PublicKey)
	wantRule(t, err, RuleEKWeak)
	_, err = EKPublic(&rsa.PublicKey{N: valid.N, E: 3})
	wantRule(t, err, RuleEKWeak)
	_, err = EKPublic(&rsa.PublicKey{})
	wantRule(t, err, RuleEKWeak)
	_, err = EKPublic(&p224.PublicKey)
	wantRule(t, err, RuleEKWeak)
	_, err = EKPublic(nil)
	wantRule(t, err, RuleEKWeak)
	id, err := NewTPMID(&valid.PublicKey)
	wantRule(t, err, "")
	wantRule(t, id.Check(), "")
	wantRule(t, TPMID(strings.ToUpper(string(id))).Check(), RuleSyntax)
}

func validLoginRequest() LoginRequest {
	return LoginRequest{
		V: 1, Role: "keylime", Challenge: []byte{1}, Audience: "https://spire.funlab.casa:8200||auth/tpm",
		Quote: []byte{1}, Signature: []byte{1}, EventLogHash: make([]byte, 32),
		Keys: [][]byte{{1}, {2}},
	}
}

func TestDecodeLoginRequest(t *testing.T) {
	for _, tc := range []struct {
		name   string
		mutate func(*LoginRequest)
		want   Rule
	}{
		{"good", func(*LoginRequest) {}, ""},
		{"no keys", func(m *LoginRequest) { m.Keys = nil }, ""},
		{"version 2", func(m *LoginRequest) { m.V = 2 }, RuleSyntax},
		{"no role", func(m *LoginRequest) { m.Role = "" }, RuleSyntax},
		{"role with a path", func(m *LoginRequest) { m.Role = "../keylime" }, RuleSyntax},
		{"long role", func(m *LoginRequest) { m.Role = strings.Repeat("a", 129) }, RuleSize},
		{"no challenge", func(m *LoginRequest) { m.Challenge = nil }, RuleSyntax},
		{"long challenge", func(m *LoginRequest) { m.Challenge = make([]byte, MaxChallenge+1) }, RuleSize},
		{"no quote", func(m *LoginRequest) { m.Quote = nil }, RuleSyntax},
		{"long quote", func(m *LoginRequest) { m.Quote = make([]byte, MaxQuote+1) }, RuleSize},
		{"long signature", func(m *LoginRequest) { m.Signature = make([]byte, MaxSignature+1) }, RuleSize},
		{"long audience", func(m *LoginRequest) { m.Audience = strings.Repeat("a", MaxAudience+1) }, RuleSize},
		{"audience with escapes", func(m *LoginRequest) { m.Audience = "https://a\x1b[2J" }, RuleSyntax},
		{"short log hash", func(m *LoginRequest) { m.EventLogHash = make([]byte, 31) }, RuleSyntax},
		{"keys out of order", func(m *LoginRequest) { m.Keys = [][]byte{{2}, {1}} }, RuleSyntax},
		{"key twice", func(m *LoginRequest) { m.Keys = [][]byte{{1}, {1}} }, RuleSyntax},
		{"empty key", func(m *LoginRequest) { m.Keys = [][]byte{{}} }, RuleSyntax},
		{"17 keys", func(m *LoginRequest) { m.Keys = make([][]byte, 17) }, RuleSize},
	} {
		t.Run(tc.name, func(t *testing.T) {
			m := validLoginRequest()
			tc.mutate(&m)
			b, err := json.Marshal(m)
			must.OK(t, err)
			_, err = DecodeLoginRequest(b)
			wantRule(t, err, tc.want)
		})
	}
}

func TestDecodeLoginRequestRejectsMalformedJSON(t *testing.T) {
	b, err := json.Marshal(validLoginRequest())
	must.OK(t, err)
	for name, tc := range map[string]struct {
		body string
		want Rule
	}{
		"empty":         {"", RuleSyntax},
		"not JSON":      {"{", RuleSyntax},
		"unknown field": {strings.Replace(string(b), `{"v"`, `{"host":"spire","v"`, 1), RuleSyntax},
		"miscased":      {strings.Replace(string(b), `"role"`, `"Role"`, 1), RuleSyntax},
		"duplicate":     {strings.Replace(string(b), `{"v"`, `{"role":"other","v"`, 1), RuleSyntax},
		"two messages":  {string(b) + string(b), RuleSyntax},
		"not base64":    {strings.Replace(string(b), `"quote":"AQ=="`, `"quote":"!!"`, 1), RuleSyntax},
		"too large":     {strings.Repeat(" ", MaxLoginRequest) + string(b), RuleSize},
	} {
		t.Run(name, func(t *testing.T) {
			_, err := DecodeLoginRequest([]byte(tc.body))
			wantRule(t, err, tc.want)
		})
	}
}

func TestDecodeLoginRequestAcceptsWrappedBase64AndNull(t *testing.T) {
	b := must.Get(json.Marshal(validLoginRequest()))(t)
	body := strings.Replace(string(b), `"quote":"AQ=="`, `"quote":"AQID\nBA==\n","certify":null,"event_log":null,"wanted_name":null`, 1)
	m := must.Get(DecodeLoginRequest([]byte(body)))(t)
	if string(m.Quote) != "\x01\x02\x03\x04" {
		t.Errorf("got the quote %x", m.Quote)
	}
}

func TestDecodeLoginRequestDoesNotEchoMalformedTicket(t *testing.T) {
	_, err := DecodeLoginRequest([]byte(`{"ticket":"c2VjcmV0!"}`))
	wantRule(t, err, RuleSyntax)
	if strings.Contains(err.Error(), "c2VjcmV0") {
		t.Errorf("the error contains the ticket: %v", err)
	}
}

func TestChallengeRequestCheck(t *testing.T) {
	valid := ChallengeRequest{V: 1, Role: "keylime", EKCertificate: []byte{1}, AKPublic: []byte{1}}
	wantRule(t, valid.Check(), "")
	for _, tc := range []struct {
		mutate func(*ChallengeRequest)
		want   Rule
	}{
		{func(m *ChallengeRequest) { m.V = 0 }, RuleSyntax},
		{func(m *ChallengeRequest) { m.EKCertificate = nil }, RuleSyntax},
		{func(m *ChallengeRequest) { m.EKCertificate = make([]byte, MaxCertificate+1) }, RuleSize},
		{func(m *ChallengeRequest) { m.AKPublic = make([]byte, MaxAKPublic+1) }, RuleSize},
		{func(m *ChallengeRequest) { m.Intermediates = make([][]byte, MaxIntermediates+1) }, RuleSize},
		{func(m *ChallengeRequest) { m.Intermediates = [][]byte{nil} }, RuleSyntax},
	} {
		m := valid
		tc.mutate(&m)
		wantRule(t, m.Check(), tc.want)
	}
}

func TestChallengeCheckValidatesFieldsByKind(t *testing.T) {
	selection := Selection{Bank: "sha256", PCRs: []int{7}}
	credential := &Credential{Blob: []byte{1}, Secret: []byte{1}}
	nonce := make([]byte, SecretSize)
	for _, tc := range []struct {
		c    Challenge
		want Rule
	}{
		{Challenge{Kind: KindActivate, Credential: credential}, ""},
		{Challenge{Kind: KindKnown, Nonce: nonce}, ""},
		{Challenge{Kind: KindActivate, Credential: credential, Nonce: nonce}, RuleSyntax},
		{Challenge{Kind: KindActivate, Nonce: nonce}, RuleSyntax},
		{Challenge{Kind: KindKnown, Credential: credential}, RuleSyntax},
		{Challenge{Kind: KindKnown, Nonce: nonce[1:]}, RuleSyntax},
		{Challenge{Kind: "other", Nonce: nonce}, RuleSyntax},
		{Challenge{Kind: KindActivate, Credential: &Credential{Blob: make([]byte, 257), Secret: []byte{1}}}, RuleSize},
	} {
		tc.c.Challenge = []byte{1}
		tc.c.PCRSelection = selection
		wantRule(t, tc.c.Check(), tc.want)
	}
}

func TestSelection(t *testing.T) {
	for _, tc := range []struct {
		s    Selection
		want Rule
	}{
		{Selection{"sha256", []int{0, 7, 23}}, ""},
		{Selection{"sha384", []int{0}}, ""},
		{Selection{"sha1", []int{0}}, RulePCRSelection},
		{Selection{"sha256", nil}, RulePCRSelection},
		{Selection{"sha256", []int{7, 7}}, RulePCRSelection},
		{Selection{"sha256", []int{7, 0}}, RulePCRSelection},
		{Selection{"sha256", []int{-1}}, RulePCRSelection},
		{Selection{"sha256", []int{24}}, RulePCRSelection},
	} {
		wantRule(t, tc.s.Check(), tc.want)
	}
	if got := (Selection{"sha256", []int{0, 7, 8, 23}}).Bitmap(); got != [3]byte{0x81, 0x01, 0x80} {
		t.Fatalf("bitmap %x", got)
	}
}

func TestAudience(t *testing.T) {
	for _, tc := range []struct{ address, namespace, mount, want string }{
		{"https://spire.funlab.casa:8200", "", "auth/tpm", "https://spire.funlab.casa:8200||auth/tpm"},
		{"HTTPS://Spire.Funlab.Casa:8200/", "/", "/auth/tpm/", "https://spire.funlab.casa:8200||auth/tpm"},
		{"https://spire", "Team/A", "auth/TPM", "https://spire:443|Team/A/|auth/TPM"},
		{"https://[FE80::1]:8200", "", "auth/tpm", "https://[fe80::1]:8200||auth/tpm"},
		{"http://spire:8200", "", "auth/tpm", ""},
		{"https://user@spire:8200", "", "auth/tpm", ""},
		{"https://spire:8200/v1", "", "auth/tpm", ""},
		{"https://spire:8200?x", "", "auth/tpm", ""},
		{"https://:8200", "", "auth/tpm", ""},
		{"https://spire:8200", "a|b,c%2C/ü", "auth/tpm", "https://spire:8200|a%7Cb%2Cc%252C/%C3%BC/|auth/tpm"},
		{"https://spire:8200", "", "auth/t|pm", ""},
		{"https://spire:8200", "", "pki", ""},
	} {
		got, err := Audience(tc.address, tc.namespace, tc.mount)
		if got != tc.want || (err != nil) != (tc.want == "") {
			t.Errorf("%v: got %q, %v", tc, got, err)
		}
	}
}

// TestQuoteBindingCoversEveryPart checks that changing a part of the binding changes the hash, and
// that changes to different parts do not collide.
func TestQuoteBindingCoversEveryPart(t *testing.T) {
	valid := Binding{Kind: KindKnown, Secret: []byte{1}, Audience: "a", Keys: [][]byte{{1}, {2}}}
	seen := map[[32]byte]string{QuoteBinding(valid): "good"}
	for name, mutate := range map[string]func(*Binding){
		"kind":           func(b *Binding) { b.Kind = KindActivate },
		"secret":         func(b *Binding) { b.Secret = []byte{2} },
		"audience":       func(b *Binding) { b.Audience = "b" },
		"fewer keys":     func(b *Binding) { b.Keys = b.Keys[:1] },
		"keys joined":    func(b *Binding) { b.Keys = [][]byte{{1, 2}} },
		"no keys":        func(b *Binding) { b.Keys = nil },
		"event log hash": func(b *Binding) { b.EventLogHash[0] = 1 },
		"ticket":         func(b *Binding) { b.Ticket = Ticket{1} },
	} {
		b := valid
		mutate(&b)
		h := QuoteBinding(b)
		if previous, dup := seen[h]; dup {
			t.Errorf("%s hashes like %s", name, previous)
		}
		seen[h] = name
	}
}

func TestRefusalRules(t *testing.T) {
	if Rule("made-up").Known() || !RuleBootPolicy.Known() {
		t.Error("Known")
	}
	if RuleHostUnknown.NeedsNewChallenge() || !RuleState.NeedsNewChallenge() {
		t.Error("StartOver")
	}
	for rule, want := range map[Rule]int{RuleSize: 400, RuleSyntax: 400, RuleInternal: 500, RuleHostUnknown: 403} {
		if rule.Status() != want {
			t.Errorf("%s has HTTP status %d", rule, rule.Status())
		}
	}
	r := Refuse(RuleRole, "role %q", "x")
	if r.Public() != "omen: refused: role" || r.Error() != `omen: refused: role: role "x"` {
		t.Errorf("%q, %q", r.Public(), r.Error())
	}
}
