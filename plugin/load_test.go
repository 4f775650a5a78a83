// SPDX-License-Identifier: Apache-2.0

package plugin

import (
	"crypto/rand"
	"crypto/x509"
	"encoding/binary"
	"encoding/hex"
	"fmt"
	"maps"
	"runtime"
	"slices"
	"testing"
	"time"

	"github.com/openbao/openbao/sdk/v2/logical"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/internal/testutil/attacker"
	"funlab.casa/omen/internal/testutil/must"
)

// heapInUse returns the size of the live heap after garbage collection.
func (f *fleetFixture) heapInUse() uint64 {
	f.logs.mu.Lock()
	f.logs.text = nil // do not count the test's log buffer
	f.logs.mu.Unlock()
	runtime.GC()
	runtime.GC()
	var m runtime.MemStats
	runtime.ReadMemStats(&m)
	return m.HeapAlloc
}

// heapTolerance is the heap growth, in bytes, that the flood tests treat as noise. A real leak
// would be several times larger in the long version of the test.
const heapTolerance = 2 << 20

// unknownClients simulates clients that no host record lists.
type unknownClients struct {
	f        *fleetFixture
	tpms     []*attacker.TPM // certified by a trusted vendor
	requests []map[string]any
	logins   []map[string]any // login requests whose challenges are already consumed
}

func newUnknownClients(f *fleetFixture) *unknownClients {
	f.t.Helper()
	c := &unknownClients{f: f}
	for range 16 {
		tpm := f.newTPM()
		c.tpms = append(c.tpms, tpm)
		for _, role := range []enrolmentMethod{methodAllowList, methodTicket} {
			for _, tpm := range []*attacker.TPM{tpm, tpm.WithoutCertificate()} {
				m, err := tpm.Request(string(role))
				must.OK(f.t, err)
				c.requests = append(c.requests, requestData(f.t, m))
			}
		}
		_, data := f.prepareLogin(tpm, loginAs(methodAllowList))
		f.wantRequestRejected(data, attest.RuleHostUnknown)
		c.logins = append(c.logins, data)
	}
	return c
}

// sendRequest sends the n-th request of the flood. None of the requests yields a token.
func (c *unknownClients) sendRequest(n int) {
	f := c.f
	f.t.Helper()
	switch {
	case n%50 == 0: // log in with a complete, valid proof
		l := loginAs([]enrolmentMethod{methodAllowList, methodTicket}[n/50%2])
		if n%100 == 0 {
			l.Role = string(methodTicket)
			l.Ticket = make(attest.Ticket, attest.TicketSize)
			_, err := rand.Read(l.Ticket)
			must.OK(f.t, err)
		}
		if f.tryLogin(c.tpms[n/50%len(c.tpms)], l).HasToken() {
			f.t.Fatal("an unknown client logged in")
		}
	case n%4 == 1: // request a challenge for a nonexistent role
		data := maps.Clone(c.requests[0])
		data["role"] = fmt.Sprintf("role-%d", n)
		_, err := f.request(logical.UpdateOperation, challengePath, data)
		wantRefusal(f.t, err, attest.RuleRole)
	case n%4 == 2: // replay a login
		f.wantRequestRejected(c.logins[n%len(c.logins)], attest.RuleFreshness)
	case n%4 == 3: // log in with a forged challenge
		data := maps.Clone(c.logins[0])
		data["challenge"] = hex.EncodeToString(binary.BigEndian.AppendUint64(nil, uint64(n)))
		f.wantRequestRejected(data, attest.RuleChallenge)
	default: // request a challenge and never answer it
		f.mustRequest(logical.UpdateOperation, challengePath, c.requests[n/4%len(c.requests)])
	}
}

// Any number of rejected requests from unknown clients must leave the storage and the memory usage
// unchanged, and an enrolled host must still be able to log in.
func TestUnknownClientFloodLeavesNoState(t *testing.T) { testUnknownClientFlood(t, 2_000) }

func testUnknownClientFlood(t *testing.T, callers int) {
	f := newTxFleetFixture(t)
	host := f.newEnrolledTPM("spire")
	c := newUnknownClients(f)
	for n := range callers / 10 {
		c.sendRequest(n)
	}
	stored, cached, heap := f.snapshot(), f.backend.cache.records.Len(), f.heapInUse()
	for n := range callers {
		c.sendRequest(n)
	}
	if now := f.heapInUse(); now > heap+heapTolerance {
		t.Errorf("heap was %d and is %d", heap, now)
	}
	if now := f.backend.cache.records.Len(); now != cached {
		t.Errorf("%d records are kept in memory, were %d", now, cached)
	}
	f.wantStorageUnchanged(stored)
	f.mustLogin(host, loginAs(methodAllowList))
}

// An attacker can send invalid proofs with a host's EK certificate and public AK, because neither
// is secret. Such a flood must never lock the host out.
func TestBadProofFloodDoesNotLockOutHost(t *testing.T) { testBadProofFlood(t, 200) }

func testBadProofFlood(t *testing.T, proofs int) {
	t.Parallel()
	f := newTxFleetFixture(t)
	host := f.newEnrolledTPM("spire")
	// thief has a different AK. impostor has the host's public AK, but not its private key.
	thief, impostor := host.Clone(), host.Clone()
	must.OK(t, thief.NewAK())
	other := f.newTPM()
	impostor.AK.Key = other.AK.Key
	stored := f.snapshot()

	sendBadProof := func(tpm *attacker.TPM, want attest.Rule) {
		l := loginAs(methodAllowList)
		l.Secret = make([]byte, attest.SecretSize)
		_, data := f.prepareLogin(tpm, l)
		f.wantRequestRejected(data, want)
	}
	_, staleLogin := f.prepareLogin(thief, loginAs(methodAllowList))
	request, err := thief.Request(string(methodAllowList))
	must.OK(t, err)
	challengeData := requestData(t, request)
	for n := range proofs {
		switch n % 20 {
		case 0:
			sendBadProof(thief, attest.RuleEKAK)
		case 10:
			sendBadProof(impostor, attest.RuleSignature)
		default: // send a quote that was made for another challenge
			data := maps.Clone(staleLogin)
			data["challenge"] = f.mustRequest(logical.UpdateOperation, challengePath, challengeData).Data["challenge"]
			f.wantRequestRejected(data, attest.RuleEKAK)
		}
		if n == proofs/2 {
			f.mustLogin(host, loginAs(methodAllowList))
		}
	}
	if size := len(f.logs.String()); size == 0 {
		t.Error("nothing is logged")
	}
	f.mustLogin(host, loginAs(methodAllowList))
	if n := f.alarmCount(attest.RuleClone); n != 0 {
		t.Errorf("%d alarms", n)
	}
	f.wantStorageUnchanged(stored)
}

// challengeRefusalRule requests a challenge and returns the rule that rejected the request, or ""
// on success.
func (f *fleetFixture) challengeRefusalRule(tpm *attacker.TPM) attest.Rule {
	f.t.Helper()
	m, err := tpm.Request(string(methodAllowList))
	must.OK(f.t, err)
	_, err = f.challenge(*m)
	if err == nil {
		return ""
	}
	coded, ok := err.(logical.HTTPCodedError) //nolint:errorlint // the plugin protocol does not unwrap errors
	if !ok {
		f.t.Fatalf("got %T %v", err, err)
	}
	return ruleOf(coded)
}

// A cached EK is valid only for the configuration under which it was verified, so a configuration
// change applies to the next challenge.
func TestEKCacheHonorsConfigChanges(t *testing.T) {
	forEachStorage(t, func(t *testing.T, f *fleetFixture) {
		tpm := f.newEnrolledTPM("spire")
		other, err := attacker.NewVendor(attacker.P256)
		must.OK(t, err)
		for _, tc := range []struct {
			config map[string]any
			want   attest.Rule
		}{
			{map[string]any{"virtual_roots": other.PEM()}, attest.RuleEKCertificate},
			{map[string]any{"virtual_roots": other.PEM() + f.vendor.PEM()}, ""},
			{map[string]any{"virtual_roots": ""}, attest.RuleEKCertificate},
			{map[string]any{"virtual_roots": f.vendor.PEM()}, ""},
			{map[string]any{"virtual_roots": "", "hardware_roots": f.vendor.PEM()}, attest.RuleEKCertificate},
			{map[string]any{"virtual_roots": f.vendor.PEM(), "hardware_roots": ""}, ""},
		} {
			f.write("config", tc.config)
			for range 2 {
				if got := f.challengeRefusalRule(tpm); got != tc.want {
					t.Errorf("with %v: %q", describeMapSizes(tc.config), got)
				}
			}
		}
		f.mustLogin(tpm, loginAs(methodAllowList))
		f.write("role/"+string(methodAllowList), map[string]any{"ek_classes": "hardware"})
		if got := f.challengeRefusalRule(tpm); got != attest.RuleEKCertificate {
			t.Errorf("with another class: %q", got)
		}
	})
}

func describeMapSizes(m map[string]any) (keys []string) {
	for key, value := range m {
		keys = append(keys, fmt.Sprintf("%s of %d bytes", key, len(value.(string))))
	}
	return keys
}

// A cached EK is valid only until its certificate or an intermediate expires.
func TestEKCacheEntryExpiresWithChain(t *testing.T) {
	for name, tc := range map[string]struct{ leaf, intermediate time.Duration }{
		"certificate":  {time.Hour, 20 * time.Hour},
		"intermediate": {20 * time.Hour, time.Hour},
	} {
		t.Run(name, func(t *testing.T) {
			f := newTxFleetFixture(t)
			now := time.Now()
			f.backend.wallClock = func() time.Time { return now }
			expireAfter := func(d time.Duration) attacker.CertificateOption {
				return func(c *x509.Certificate) { c.NotAfter = now.Add(d) }
			}
			ca, err := f.vendor.Intermediate(attacker.P256, expireAfter(tc.intermediate))
			must.OK(t, err)
			tpm := f.newTPM()
			tpm.EKCertificate, err = ca.Certify(tpm.EK.Public(), expireAfter(tc.leaf))
			must.OK(t, err)
			tpm.Intermediates = ca.Chain()
			f.enrol("spire", tpm)
			f.mustLogin(tpm, loginAs(methodAllowList))
			now = now.Add(59 * time.Minute)
			f.mustLogin(tpm, loginAs(methodAllowList))
			now = now.Add(2 * time.Minute)
			if got := f.challengeRefusalRule(tpm); got != attest.RuleEKCertificate {
				t.Errorf("after it expired: %q", got)
			}
			now = now.Add(-4 * time.Hour) // set the clock back to before NotBefore
			if got := f.challengeRefusalRule(tpm); got != attest.RuleEKCertificate {
				t.Errorf("before it was valid: %q", got)
			}
		})
	}
}

// A chip whose certificate has expired logs in, and its chain is verified only once.
func TestExpiredHardwareEKIsCached(t *testing.T) {
	f := newTxFleetFixture(t)
	f.write("config", map[string]any{"virtual_roots": "", "hardware_roots": f.vendor.PEM()})
	f.write("role/"+string(methodAllowList), map[string]any{"ek_classes": "hardware"})
	tpm := f.newTPM()
	tpm.EKCertificate = must.Get(f.vendor.Certify(tpm.EK.Public(), func(c *x509.Certificate) { c.NotAfter = time.Now().Add(-time.Minute) }))(t)
	f.enrol("spire", tpm)
	f.mustLogin(tpm, loginAs(methodAllowList))
	first := f.backend.ekCache.entries.Values()
	f.mustLogin(tpm, loginAs(methodAllowList))
	if len(first) != 1 || !slices.Equal(first, f.backend.ekCache.entries.Values()) {
		t.Error("the second login verified the chain again")
	}
}

// The EK cache stays bounded no matter how a client varies the certificates that it sends.
func TestEKCacheIsBounded(t *testing.T) {
	f := newTxFleetFixture(t)
	f.backend.ekCache.entries.Resize(64) // smaller than the real 16384, to keep the test fast
	tpm := f.newTPM()
	var unrelatedCAs [][]byte
	for range 8 {
		other, err := attacker.NewVendor(attacker.P256)
		must.OK(t, err)
		unrelatedCAs = append(unrelatedCAs, other.Certificate.Raw)
	}
	der := tpm.EKCertificate
	for i := range 256 {
		tpm.EKCertificate = append(slices.Clone(der), byte(i), 0xff) // trailing padding, as in an NV index
		tpm.Intermediates = [][]byte{unrelatedCAs[i%8], unrelatedCAs[i/8%8], unrelatedCAs[i/64%8]}
		if got := f.challengeRefusalRule(tpm); got != "" {
			t.Fatalf("refused: %s", got)
		}
	}
	if n := f.backend.ekCache.entries.Len(); n != 1 {
		t.Errorf("one certificate has %d cache entries", n)
	}
	for range 100 {
		var err error
		tpm.EKCertificate, err = f.vendor.Certify(tpm.EK.Public())
		must.OK(t, err)
		if got := f.challengeRefusalRule(tpm); got != "" {
			t.Fatalf("refused: %s", got)
		}
	}
	if n := f.backend.ekCache.entries.Len(); n != 64 {
		t.Errorf("%d of 101 certificates are cached", n)
	}
	before := f.backend.ekCache.entries.Keys()

	// Rejected certificates are not cached.
	untrusted, err := attacker.NewTPM(nil, attacker.P256)
	must.OK(t, err)
	other, err := attacker.NewVendor(attacker.P256)
	must.OK(t, err)
	untrusted.EKCertificate, err = other.Certify(untrusted.EK.Public())
	must.OK(t, err)
	if got := f.challengeRefusalRule(untrusted); got != attest.RuleEKCertificate {
		t.Errorf("not refused: %q", got)
	}
	if !slices.Equal(before, f.backend.ekCache.entries.Keys()) {
		t.Error("a refused certificate is kept")
	}
}
