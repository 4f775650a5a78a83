// SPDX-License-Identifier: Apache-2.0

package plugin

import (
	"fmt"
	"net/http"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/openbao/openbao/sdk/v2/logical"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/util/lists"
)

// nonCanonicalDocument has unusual formatting, so any re-encoding would change its bytes.
const nonCanonicalDocument = "{ \"version\": 1,\n\t\"address\":\"https://bao.example.test:8200\", \"é\": null }\r\n"

func (m *testMount) storeDocument(text string) string {
	m.t.Helper()
	return m.write("join-document", map[string]any{"document": text}).Data["sha256"].(string)
}

// wantDocument checks that the unauthenticated endpoint returns exactly want, or nothing if want is
// empty.
func (m *testMount) wantDocument(name, want string) {
	m.t.Helper()
	resp := m.mustRequest(logical.ReadOperation, joinPath+name, nil)
	if want == "" {
		if resp != nil {
			m.t.Fatalf("there is %v", resp.Data)
		}
		return
	}
	if resp == nil {
		m.t.Fatal("there is nothing")
	}
	body, _ := resp.Data[logical.HTTPRawBody].([]byte)
	if string(body) != want || resp.Data[logical.HTTPContentType] != "application/json" || resp.Data[logical.HTTPStatusCode] != http.StatusOK {
		m.t.Fatalf("got %v", resp.Data)
	}
}

func TestJoinDocumentLifecycle(t *testing.T) {
	for name, s := range testStorages(t) {
		t.Run(name, func(t *testing.T) {
			m := newTestMount(t, s, "mount-1")
			name := m.storeDocument(nonCanonicalDocument)
			if again := m.storeDocument(nonCanonicalDocument); again != name || name != joinDocumentHash([]byte(nonCanonicalDocument)) {
				t.Errorf("stored as %s, then as %s", name, again)
			}
			m.wantDocument(name, nonCanonicalDocument)
			other := m.storeDocument("{}")
			m.wantDocument(other, "{}")
			if got := m.mustRequest(logical.ReadOperation, joinDocumentPrefix+name, nil).Data["document"]; got != nonCanonicalDocument {
				t.Errorf("operators read %q", got)
			}
			if got := m.mustRequest(logical.ListOperation, joinDocumentPrefix, nil).Data["keys"].([]string); len(got) != 2 || !slices.Contains(got, name) {
				t.Errorf("listed: %v", got)
			}
			m.mustRequest(logical.DeleteOperation, joinDocumentPrefix+name, nil)
			m.wantDocument(name, "")
			m.wantDocument(other, "{}")
		})
	}
}

func TestInvalidJoinDocumentIsRejected(t *testing.T) {
	m := newTestMount(t, new(logical.InmemStorage), "mount-1")
	for name, text := range map[string]string{
		"nothing": "", "a file's name": "join.json", "a list": "[]", "null": "null", "two objects": "{}{}",
		"too long": `{"a":"` + strings.Repeat("a", maxJoinDocumentSize) + `"}`,
	} {
		t.Run(name, func(*testing.T) {
			m.wantUserError(logical.UpdateOperation, "join-document", map[string]any{"document": text})
		})
	}
	for i := range maxJoinDocuments {
		m.storeDocument(fmt.Sprintf(`{"version": %d}`, i))
	}
	msg := m.wantUserError(logical.UpdateOperation, "join-document", map[string]any{"document": "{}"})
	if !strings.Contains(msg, "bao list auth/tpm/join-document/") {
		t.Errorf("got error %q", msg)
	}
	// Storing an existing document again succeeds, even at the limit.
	m.storeDocument(`{"version": 3}`)
	if stored := lists.Subtract(m.storedKeys(), changesKey); len(stored) != maxJoinDocuments {
		t.Errorf("%d are stored", len(stored))
	}
}

// Unauthenticated requests must be served from the cache, even for unknown hashes or on a standby.
// The storage is read again only after OpenBao invalidates a document.
func TestJoinDocumentsAreServedFromCache(t *testing.T) {
	s := &readTrackingStorage{Storage: new(logical.InmemStorage)}
	m := newTestMount(t, s, "mount-1")
	name := m.storeDocument(nonCanonicalDocument)
	m.becomeStandby()
	m.wantDocument(name, nonCanonicalDocument)
	before := m.snapshot()
	s.keys = nil
	for i := range 100 {
		m.wantDocument(name, nonCanonicalDocument)
		m.wantDocument(joinDocumentHash(fmt.Append(nil, i)), "")
	}
	if len(s.keys) != 0 {
		t.Errorf("unauthenticated requests read %v", s.keys)
	}
	if got := m.snapshot(); len(got) != len(before) {
		t.Errorf("stored: %v", got)
	}
	must.OK(t, m.storage.Delete(t.Context(), joinDocumentPrefix+name)) // simulate a delete by the active node
	m.backend.InvalidateKey(t.Context(), joinDocumentPrefix+name)
	m.wantDocument(name, "")
}

// A document that no longer matches its hash is not served, but the other documents still are.
func TestCorruptJoinDocumentIsNotServed(t *testing.T) {
	m := newTestMount(t, new(logical.InmemStorage), "mount-1")
	corrupt, good := m.storeDocument(nonCanonicalDocument), m.storeDocument("{}")
	must.OK(t, m.storage.Put(t.Context(), &logical.StorageEntry{Key: joinDocumentPrefix + corrupt, Value: []byte("{}")}))
	m.dropCache()
	m.wantDocument(corrupt, "")
	m.wantDocument(good, "{}")
}

func TestJoinDocumentRejectsResponseWrapping(t *testing.T) {
	m := newTestMount(t, new(logical.InmemStorage), "mount-1")
	resp, err := m.backend.HandleRequest(t.Context(), &logical.Request{
		Operation: logical.ReadOperation, Path: joinPath + m.storeDocument("{}"), Storage: m.storage,
		WrapInfo: &logical.RequestWrapInfo{TTL: time.Hour},
	})
	wantRefusal(t, err, attest.RuleSyntax)
	if resp != nil {
		t.Errorf("response %+v", resp)
	}
}

// A write that timed out may still be applied, so the documents must not be cached in the meantime.
func TestTimedOutWriteBypassesDocumentCache(t *testing.T) {
	m := newTestMount(t, new(logical.InmemStorage), "mount-1")
	name, other := m.storeDocument(nonCanonicalDocument), m.storeDocument("{}")
	m.backend.cache.markUnconfirmed(joinDocumentPrefix + name)
	m.backend.cache.invalidate(joinDocumentPrefix + other)
	m.wantDocument(name, nonCanonicalDocument)
	must.OK(t, m.storage.Delete(t.Context(), joinDocumentPrefix+name)) // the timed-out write is applied now
	m.wantDocument(name, "")
}
