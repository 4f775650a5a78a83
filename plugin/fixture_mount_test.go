// SPDX-License-Identifier: Apache-2.0

package plugin

import (
	"context"
	"encoding/json"
	"maps"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/openbao/openbao/sdk/v2/helper/consts"
	"github.com/openbao/openbao/sdk/v2/logical"
	"github.com/openbao/openbao/sdk/v2/physical/inmem"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/provertest"
)

const testAudience = "https://spire.funlab.casa:8200||auth/tpm"

// testMount is an in-memory mount of the auth method. Tests call it through HandleRequest, as
// OpenBao does.
type testMount struct {
	t          testing.TB
	backend    *backend
	storage    logical.Storage
	systemView *logical.StaticSystemView
	clock      atomic.Int64 // fake monotonic clock for challenges, in nanoseconds
	logs       *logBuffer
}

// logBuffer captures log output. It is safe for concurrent use.
type logBuffer struct {
	mu   sync.Mutex
	text []byte
}

func (l *logBuffer) Write(b []byte) (int, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.text = append(l.text, b...)
	return len(b), nil
}

func (l *logBuffer) String() string {
	l.mu.Lock()
	defer l.mu.Unlock()
	return string(l.text)
}

func newTestMount(t testing.TB, s logical.Storage, uuid string) *testMount {
	t.Helper()
	m := &testMount{t: t, storage: s, systemView: &logical.StaticSystemView{PluginEnvironment: &logical.PluginEnvironment{}}, logs: new(logBuffer)}
	created, err := Factory(t.Context(), &logical.BackendConfig{
		Logger:      hclog.New(&hclog.LoggerOptions{Level: hclog.Trace, Output: m.logs, JSONFormat: true}),
		System:      m.systemView,
		StorageView: s,
		BackendUUID: uuid,
	})
	must.OK(t, err)
	m.backend = created.(*backend)
	m.backend.challenges.now = func() time.Duration { return time.Duration(m.clock.Load()) }
	return m
}

// testStorages returns a new storage of each kind that OpenBao has: with and without transactions.
func testStorages(t testing.TB) map[string]logical.Storage {
	t.Helper()
	backing, err := inmem.NewInmem(nil, nil)
	must.OK(t, err)
	return map[string]logical.Storage{
		"plain":         new(logical.InmemStorage),
		"transactional": logical.NewLogicalStorage(backing),
	}
}

func (m *testMount) request(op logical.Operation, path string, data map[string]any) (*logical.Response, error) {
	m.t.Helper()
	return m.backend.HandleRequest(context.Background(), &logical.Request{
		Operation: op, Path: path, Data: data, Storage: m.storage,
		Connection: &logical.Connection{RemoteAddr: "192.0.2.7"},
	})
}

// mustRequest sends a request and fails the test on an error or an error response.
func (m *testMount) mustRequest(op logical.Operation, path string, data map[string]any) *logical.Response {
	m.t.Helper()
	resp, err := m.request(op, path, data)
	must.OK(m.t, err)
	must.OK(m.t, resp.Error())
	return resp
}

func (m *testMount) write(path string, data map[string]any) *logical.Response {
	m.t.Helper()
	return m.mustRequest(logical.UpdateOperation, path, data)
}

// wantUserError sends a request that must get an error response, and returns the error's text.
func (m *testMount) wantUserError(op logical.Operation, path string, data map[string]any) string {
	m.t.Helper()
	resp, err := m.request(op, path, data)
	must.OK(m.t, err)
	if !resp.IsError() {
		m.t.Fatalf("%s %s with %v: no error", op, path, data)
	}
	return resp.Error().Error()
}

// requestData converts a message to the map that OpenBao passes to the plugin.
func requestData(t testing.TB, message any) map[string]any {
	t.Helper()
	b, err := json.Marshal(message)
	must.OK(t, err)
	data := map[string]any{}
	must.OK(t, json.Unmarshal(b, &data))
	return data
}

func (m *testMount) challenge(request attest.ChallengeRequest) (c attest.Challenge, err error) {
	m.t.Helper()
	resp, err := m.request(logical.UpdateOperation, challengePath, requestData(m.t, request))
	if err != nil {
		return c, err
	}
	b, err := json.Marshal(resp.Data)
	must.OK(m.t, err)
	must.OK(m.t, json.Unmarshal(b, &c))
	must.OK(m.t, c.Check())
	return c, nil
}

func (m *testMount) login(message attest.LoginRequest) (*logical.Auth, error) {
	m.t.Helper()
	resp, err := m.request(logical.UpdateOperation, loginPath, requestData(m.t, message))
	if err != nil {
		if resp != nil {
			m.t.Fatalf("response %v together with error %v", resp, err)
		}
		return nil, err
	}
	if resp.Auth == nil || resp.IsError() {
		m.t.Fatalf("no token and no error: %+v", resp)
	}
	return resp.Auth, nil
}

// wantRefusal checks that err has the rule's HTTP status and contains nothing but the rule's name.
func wantRefusal(t testing.TB, err error, want attest.Rule) {
	t.Helper()
	coded, ok := err.(logical.HTTPCodedError) //nolint:errorlint // the plugin protocol does not unwrap errors
	if !ok {
		t.Fatalf("got %T %v, want the refusal %s", err, err, want)
	}
	if strings.TrimSuffix(coded.Error(), attest.BannedSuffix) != attest.RefusalPrefix+string(want) || coded.Code() != want.Status() {
		t.Fatalf("got %d %q, want %d and the rule %s", coded.Code(), coded, want.Status(), want)
	}
}

// storedKeys returns all storage keys, sorted.
func (m *testMount) storedKeys() []string {
	m.t.Helper()
	keys, err := logical.CollectKeys(context.Background(), m.storage)
	must.OK(m.t, err)
	slices.Sort(keys)
	return keys
}

// snapshot returns all stored keys and values.
func (m *testMount) snapshot() map[string]string {
	m.t.Helper()
	all := map[string]string{}
	for _, key := range m.storedKeys() {
		entry, err := m.storage.Get(context.Background(), key)
		must.OK(m.t, err)
		all[key] = string(entry.Value)
	}
	return all
}

// dropCache empties the record cache.
func (m *testMount) dropCache() {
	m.t.Helper()
	m.backend.cache.invalidate(m.storedKeys()...)
	m.backend.cache.records.Purge()
}

func (m *testMount) becomeStandby() {
	m.systemView.ReplicationStateVal = consts.ReplicationPerformanceStandby
}

// sharedTPMs holds fake TPMs of one vendor. They are created once for all tests, because generating
// RSA keys is slow.
var sharedTPMs = struct {
	once   sync.Once
	vendor *provertest.Vendor
	tpms   [3]*provertest.FakeTPM
}{}

// loginFixture is a configured mount with the role "keylime" and the enrolled host "spire".
type loginFixture struct {
	*testMount
	vendor             *provertest.Vendor
	spireTPM, otherTPM *provertest.FakeTPM // from the same vendor; only spireTPM is enrolled
}

func newLoginFixture(t testing.TB, s logical.Storage) *loginFixture {
	t.Helper()
	sharedTPMs.once.Do(func() {
		sharedTPMs.vendor = provertest.NewVendor(t)
		for i := range sharedTPMs.tpms {
			sharedTPMs.tpms[i] = provertest.NewFakeTPM(t, sharedTPMs.vendor)
		}
	})
	spire, other := *sharedTPMs.tpms[0], *sharedTPMs.tpms[1] // copy the TPMs, because tests may replace their keys
	f := &loginFixture{testMount: newTestMount(t, s, "mount-1"), vendor: sharedTPMs.vendor, spireTPM: &spire, otherTPM: &other}
	f.write("config", map[string]any{"virtual_roots": f.vendor.PEM(), "audiences": []string{testAudience}})
	f.write("role/keylime", map[string]any{
		"way_in": "allow-list", "ek_classes": "virtual", "pcrs": []int{0, 2, 4, 7}, "token_policies": "keylime",
	})
	f.write("host/spire", map[string]any{"tpm_ids": f.tpmID(f.spireTPM), "roles": "keylime"})
	return f
}

func newInmemLoginFixture(t testing.TB) *loginFixture {
	t.Helper()
	return newLoginFixture(t, new(logical.InmemStorage))
}

func (f *loginFixture) tpmID(tpm *provertest.FakeTPM) string {
	f.t.Helper()
	id, err := attest.NewTPMID(tpm.EK.Public())
	must.OK(f.t, err)
	return string(id)
}

// mustChallenge requests a challenge and fails the test if the request is rejected.
func (f *loginFixture) mustChallenge(tpm *provertest.FakeTPM, role string) attest.Challenge {
	f.t.Helper()
	c, err := f.challenge(tpm.Request(role))
	must.OK(f.t, err)
	return c
}

// deleteTombstone removes the tombstone of a TPM.
func (f *loginFixture) deleteTombstone(tpm *provertest.FakeTPM) {
	f.t.Helper()
	f.mustRequest(logical.DeleteOperation, "tombstone/"+f.tpmID(tpm), nil)
}

// mustLogin logs the TPM in and fails the test if the login is rejected.
func (f *loginFixture) mustLogin(tpm *provertest.FakeTPM, role string) *logical.Auth {
	f.t.Helper()
	c := f.mustChallenge(tpm, role)
	auth, err := f.login(tpm.Answer(f.t, c, role, testAudience))
	must.OK(f.t, err)
	return auth
}

// wantLoginRejected checks that a login is rejected with the given rule and leaves the storage
// unchanged.
func (f *loginFixture) wantLoginRejected(tpm *provertest.FakeTPM, role string, want attest.Rule) {
	f.t.Helper()
	before := f.snapshot()
	c := f.mustChallenge(tpm, role)
	_, err := f.login(tpm.Answer(f.t, c, role, testAudience))
	wantRefusal(f.t, err, want)
	if !maps.Equal(before, f.snapshot()) {
		f.t.Fatal("a refused login changed the storage")
	}
}
