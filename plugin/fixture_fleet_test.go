// SPDX-License-Identifier: Apache-2.0

package plugin

import (
	"context"
	"crypto/x509"
	"errors"
	"maps"
	"strings"
	"testing"
	"time"

	"github.com/openbao/openbao/sdk/v2/logical"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/internal/testutil/attacker"
	"funlab.casa/omen/internal/testutil/must"
)

// fleetFixture is a mount with one role per enrolment method, each named after its method. Its fake
// TPM vendor issues P-256 TPMs, which are cheap to create.
type fleetFixture struct {
	*testMount
	vendor *attacker.Vendor
}

func newFleetFixture(t testing.TB, s logical.Storage) *fleetFixture {
	t.Helper()
	vendor, err := attacker.NewVendor(attacker.P256, extendValidity)
	must.OK(t, err)
	f := &fleetFixture{testMount: newTestMount(t, s, "mount-1"), vendor: vendor}
	// Make the challenge clock strictly increasing: it advances on every read.
	f.backend.challenges.now = func() time.Duration { return time.Duration(f.clock.Add(1)) }
	f.write("config", map[string]any{"virtual_roots": vendor.PEM(), "audiences": testAudience})
	for _, method := range []enrolmentMethod{methodAllowList, methodTicket, methodPending} {
		f.write("role/"+string(method), map[string]any{
			"way_in": string(method), "ek_classes": "virtual,uncertified", "pcrs": "0,7",
		})
	}
	return f
}

// forEachStorage runs a test with both plain and transactional storage.
func forEachStorage(t *testing.T, run func(*testing.T, *fleetFixture)) {
	for name, s := range testStorages(t) {
		t.Run(name, func(t *testing.T) { run(t, newFleetFixture(t, s)) })
	}
}

func newTxFleetFixture(t testing.TB) *fleetFixture {
	t.Helper()
	return newFleetFixture(t, testStorages(t)["transactional"])
}

func (f *fleetFixture) newTPM() *attacker.TPM {
	f.t.Helper()
	tpm, err := attacker.NewTPM(f.vendor, attacker.P256)
	must.OK(f.t, err)
	tpm.EKCertificate, err = f.vendor.Certify(tpm.EK.Public(), extendValidity)
	must.OK(f.t, err)
	return tpm
}

// extendValidity extends a certificate by ten years, so that it stays valid when a test advances
// the clock.
func extendValidity(c *x509.Certificate) { c.NotAfter = c.NotAfter.AddDate(10, 0, 0) }

// withOtherEK returns a copy of the TPM that presents a different EK. The AK is the same, because
// it is derived from the same endorsement hierarchy.
func (f *fleetFixture) withOtherEK(tpm *attacker.TPM) *attacker.TPM {
	f.t.Helper()
	other, ak := f.newTPM(), *tpm.AK
	other.AK = &ak
	other.Counters = tpm.Counters
	return other
}

func tpmIDOf(t testing.TB, tpm *attacker.TPM) string {
	t.Helper()
	id, err := tpm.ID()
	must.OK(t, err)
	return string(id)
}

// enrol creates a host record for the TPM, with the role "allow-list".
func (f *fleetFixture) enrol(name string, tpm *attacker.TPM) {
	f.t.Helper()
	f.write("host/"+name, map[string]any{"tpm_ids": tpmIDOf(f.t, tpm), "roles": string(methodAllowList)})
}

func loginAs(role enrolmentMethod) attacker.Login {
	return attacker.Login{Role: string(role), Audience: testAudience}
}

// tryLogin runs the complete login protocol and returns the server's final response.
func (f *fleetFixture) tryLogin(tpm *attacker.TPM, l attacker.Login) *attacker.Response {
	f.t.Helper()
	resp, err := tpm.Attest(f.t.Context(), attacker.Handler(f.serve), l)
	must.OK(f.t, err)
	return resp
}

// mustLogin logs the TPM in and returns its host name. It fails the test if the login is rejected.
func (f *fleetFixture) mustLogin(tpm *attacker.TPM, l attacker.Login) string {
	f.t.Helper()
	resp := f.tryLogin(tpm, l)
	if !resp.HasToken() {
		f.t.Fatalf("refused: %v\n%s", resp.Errors, f.lastLogLine())
	}
	return f.hostName(resp)
}

func (f *fleetFixture) hostName(resp *attacker.Response) string {
	f.t.Helper()
	_, host, _ := strings.Cut(string(resp.Auth), `"host":"`)
	host, _, found := strings.Cut(host, `"`)
	if !found {
		f.t.Fatalf("no host in %s", resp.Auth)
	}
	return host
}

// wantLoginRejected checks that a login is rejected with the given rule and leaves the storage
// unchanged.
func (f *fleetFixture) wantLoginRejected(tpm *attacker.TPM, l attacker.Login, want attest.Rule) {
	f.t.Helper()
	before := f.snapshot()
	f.wantRule(f.tryLogin(tpm, l), want)
	if want == attest.RuleLoginKey {
		f.wantOnlyRefusalStored(before)
		return
	}
	f.wantStorageUnchanged(before)
}

func (f *fleetFixture) wantRule(resp *attacker.Response, want attest.Rule) {
	f.t.Helper()
	if resp.HasToken() || resp.Rule() != want || resp.Status != want.Status() {
		f.t.Fatalf("got %d %v %s, want the rule %s\n%s", resp.Status, resp.Errors, resp.Auth, want, f.lastLogLine())
	}
}

func (f *fleetFixture) wantStorageUnchanged(want map[string]string) {
	f.t.Helper()
	got := f.snapshot()
	for key := range want {
		if got[key] != want[key] {
			f.t.Errorf("%s was %q and is %q", key, want[key], got[key])
		}
	}
	if !maps.Equal(want, got) {
		f.t.Fatal("the storage has changed")
	}
}

func (f *fleetFixture) lastLogLine() string {
	lines := strings.Split(strings.TrimSpace(f.logs.String()), "\n")
	return lines[len(lines)-1]
}

// prepareLogin requests a challenge, and returns it with the data of the login request that answers
// it.
func (f *fleetFixture) prepareLogin(tpm *attacker.TPM, l attacker.Login) (*attest.Challenge, map[string]any) {
	f.t.Helper()
	c, err := tpm.Challenge(f.t.Context(), attacker.Handler(f.serve), l.Role)
	must.OK(f.t, err)
	m, err := tpm.Answer(c, l)
	must.OK(f.t, err)
	return c, requestData(f.t, m)
}

// wantRequestRejected sends a prepared login request and checks that it is rejected with the given
// rule.
func (f *fleetFixture) wantRequestRejected(data map[string]any, want attest.Rule) {
	f.t.Helper()
	resp, err := f.request(logical.UpdateOperation, loginPath, data)
	if resp != nil {
		f.t.Fatalf("a response together with the error %v: %+v", err, resp)
	}
	wantRefusal(f.t, err, want)
}

func (f *fleetFixture) read(path string) map[string]any {
	f.t.Helper()
	resp := f.mustRequest(logical.ReadOperation, path, nil)
	if resp == nil {
		f.t.Fatalf("%s is not there", path)
	}
	return resp.Data
}

// alarmCount returns the number of alarms raised for a rule, and checks that they were logged too.
func (f *fleetFixture) alarmCount(rule attest.Rule) int {
	f.t.Helper()
	n := 0
	for _, alarm := range f.read("statistics")["alarms"].([]map[string]any) {
		if alarm["rule"] == string(rule) {
			n += alarm["times"].(int)
		}
	}
	if logged := strings.Count(f.logs.String(), `"@message":"alarm"`); logged < n {
		f.t.Errorf("%d alarms, %d in the log", n, logged)
	}
	return n
}

// loginConcurrently sends the login requests concurrently and returns the number that were
// accepted.
func (f *fleetFixture) loginConcurrently(bodies []map[string]any) (accepted int) {
	f.t.Helper()
	results := make(chan error, len(bodies))
	start := make(chan struct{})
	for _, data := range bodies {
		go func() {
			<-start
			resp, err := f.backend.HandleRequest(context.Background(), &logical.Request{
				Operation: logical.UpdateOperation, Path: loginPath, Data: data, Storage: f.storage,
				Connection: &logical.Connection{RemoteAddr: "192.0.2.7"},
			})
			if err == nil && (resp == nil || resp.Auth == nil) {
				err = errors.New("neither token nor refusal")
			}
			results <- err
		}()
	}
	close(start)
	for range bodies {
		err := <-results
		if err == nil {
			accepted++
			continue
		}
		if coded, ok := err.(logical.HTTPCodedError); !ok || !strings.HasPrefix(coded.Error(), attest.RefusalPrefix) { //nolint:errorlint // the plugin protocol does not unwrap errors
			f.t.Errorf("got %T %v", err, err)
		}
	}
	return accepted
}
