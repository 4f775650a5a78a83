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
)

// oddDocument is one that no program would write like that again.
const oddDocument = "{ \"version\": 1,\n\t\"address\":\"https://bao.example.test:8200\", \"é\": null }\r\n"

func (m *mount) storeDocument(text string) string {
	m.t.Helper()
	return m.write("join-document", map[string]any{"document": text}).Data["sha256"].(string)
}

// wantDocument fails unless strangers get the very bytes, or nothing where want is empty.
func (m *mount) wantDocument(name, want string) {
	m.t.Helper()
	resp := m.must(logical.ReadOperation, joinPath+name, nil)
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

func TestJoinDocument(t *testing.T) {
	for name, s := range storages(t) {
		t.Run(name, func(t *testing.T) {
			m := newMount(t, s, "mount-1")
			name := m.storeDocument(oddDocument)
			if again := m.storeDocument(oddDocument); again != name || name != documentName([]byte(oddDocument)) {
				t.Errorf("stored as %s, then as %s", name, again)
			}
			m.wantDocument(name, oddDocument)
			other := m.storeDocument("{}")
			m.wantDocument(other, "{}")
			if got := m.must(logical.ReadOperation, joinDocumentPrefix+name, nil).Data["document"]; got != oddDocument {
				t.Errorf("operators read %q", got)
			}
			if got := m.must(logical.ListOperation, joinDocumentPrefix, nil).Data["keys"].([]string); len(got) != 2 || !slices.Contains(got, name) {
				t.Errorf("listed: %v", got)
			}
			m.must(logical.DeleteOperation, joinDocumentPrefix+name, nil)
			m.wantDocument(name, "")
			m.wantDocument(other, "{}")
		})
	}
}

func TestJoinDocumentRefused(t *testing.T) {
	m := newMount(t, new(logical.InmemStorage), "mount-1")
	for name, text := range map[string]string{
		"nothing": "", "a file's name": "join.json", "a list": "[]", "null": "null", "two objects": "{}{}",
		"too long": `{"a":"` + strings.Repeat("a", maxJoinDocument) + `"}`,
	} {
		t.Run(name, func(*testing.T) {
			m.refuses(logical.UpdateOperation, "join-document", map[string]any{"document": text})
		})
	}
	for i := range maxJoinDocuments {
		m.storeDocument(fmt.Sprintf(`{"version": %d}`, i))
	}
	said := m.refuses(logical.UpdateOperation, "join-document", map[string]any{"document": "{}"})
	if !strings.Contains(said, "bao delete auth/tpm/join-document/") {
		t.Errorf("an operator hears %q", said)
	}
	m.storeDocument(`{"version": 3}`) // is there
	if len(m.keys()) != maxJoinDocuments {
		t.Errorf("%d are stored", len(m.keys()))
	}
}

// Whoever asks, and for whatever, there is no look into the storage, on a standby either,
// until OpenBao says that a document changed.
func TestStrangersJoinFromMemory(t *testing.T) {
	s := &reads{Storage: new(logical.InmemStorage)}
	m := newMount(t, s, "mount-1")
	name := m.storeDocument(oddDocument)
	m.standby()
	m.wantDocument(name, oddDocument)
	before := m.content()
	s.keys = nil
	for i := range 100 {
		m.wantDocument(name, oddDocument)
		m.wantDocument(documentName(fmt.Append(nil, i)), "")
	}
	if len(s.keys) != 0 {
		t.Errorf("strangers read %v", s.keys)
	}
	if got := m.content(); len(got) != len(before) {
		t.Errorf("stored: %v", got)
	}
	must.OK(t, m.s.Delete(t.Context(), joinDocumentPrefix+name)) // as the active node did
	m.b.InvalidateKey(t.Context(), joinDocumentPrefix+name)
	m.wantDocument(name, "")
}

// What has another hash than its name is not given out, and the others are.
func TestJoinDocumentBentInTheStorage(t *testing.T) {
	m := newMount(t, new(logical.InmemStorage), "mount-1")
	bent, good := m.storeDocument(oddDocument), m.storeDocument("{}")
	must.OK(t, m.s.Put(t.Context(), &logical.StorageEntry{Key: joinDocumentPrefix + bent, Value: []byte("{}")}))
	m.cold()
	m.wantDocument(bent, "")
	m.wantDocument(good, "{}")
}

func TestJoinDocumentIsNotWrapped(t *testing.T) {
	m := newMount(t, new(logical.InmemStorage), "mount-1")
	resp, err := m.b.HandleRequest(t.Context(), &logical.Request{
		Operation: logical.ReadOperation, Path: joinPath + m.storeDocument("{}"), Storage: m.s,
		WrapInfo: &logical.RequestWrapInfo{TTL: time.Hour},
	})
	wantRefusal(t, err, attest.RuleSyntax)
	if resp != nil {
		t.Errorf("response %+v", resp)
	}
}

// A write that may still be under way keeps what it may change out of memory.
func TestDoubtfulDocument(t *testing.T) {
	m := newMount(t, new(logical.InmemStorage), "mount-1")
	name, other := m.storeDocument(oddDocument), m.storeDocument("{}")
	m.b.store.doubt(joinDocumentPrefix + name)
	m.b.store.drop(joinDocumentPrefix + other)
	m.wantDocument(name, oddDocument)
	must.OK(t, m.s.Delete(t.Context(), joinDocumentPrefix+name)) // it was
	m.wantDocument(name, "")
}
