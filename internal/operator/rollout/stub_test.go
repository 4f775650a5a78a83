// SPDX-License-Identifier: Apache-2.0

package rollout

import (
	"encoding/json"
	"fmt"
	"io"
	"maps"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"sync"
	"testing"

	"funlab.casa/omen/internal/operator/openbao"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/util/x509util"
)

// stubBao serves fixed responses in place of OpenBao and records the writes. It provides the damaged
// states and the failures of single requests that a real server cannot produce on demand.
type stubBao struct {
	client *openbao.Client
	server *httptest.Server

	mu        sync.Mutex
	responses map[string]any
	writes    []string // each entry has the format "METHOD PATH BODY"
}

type (
	fields = openbao.Fields
	// listing is the response to a list request. It maps each key to its details.
	listing map[string]any
	// failure is an error response.
	failure struct {
		status  int
		message string
	}
)

func denied() failure { return failure{http.StatusForbidden, "permission denied"} }

func broken() failure { return failure{http.StatusInternalServerError, "storage failed"} }

func newStubBao(t *testing.T) *stubBao {
	t.Helper()
	s := &stubBao{responses: map[string]any{"PUT auth/tpm/fleet": fields{"revision": 1}}}
	s.server = httptest.NewUnstartedServer(s)
	s.server.EnableHTTP2 = true // parallel requests then share one handshake
	s.server.StartTLS()
	t.Cleanup(s.server.Close)
	t.Setenv("BAO_ADDR", s.server.URL)
	t.Setenv("BAO_CACERT_BYTES", x509util.EncodePEM(s.server.Certificate()))
	t.Setenv("BAO_TOKEN", "test")
	s.client = openbao.Connect(t.Context())
	must.OK(t, s.client.Err())
	s.client.AuthPath = openbao.DefaultAuthPath
	return s
}

// set defines the response to a request, which is a path for a read and "METHOD PATH" for a write. A
// response of the type func() any is called for each request.
func (s *stubBao) set(request string, response any) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.responses[request] = response
}

// written returns the writes so far, one per line.
func (s *stubBao) written() string {
	s.mu.Lock()
	defer s.mu.Unlock()
	return strings.Join(s.writes, "\n")
}

func (s *stubBao) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	body, _ := io.ReadAll(r.Body)
	s.mu.Lock()
	defer s.mu.Unlock()
	request := strings.TrimPrefix(r.URL.Path, "/v1/")
	if r.Method != http.MethodGet {
		request = r.Method + " " + request
		s.writes = append(s.writes, request+" "+string(body))
	}
	response := s.responses[request]
	if compute, ok := response.(func() any); ok {
		response = compute()
	}
	switch response := response.(type) {
	case nil:
		if r.Method == http.MethodGet {
			http.Error(w, `{"errors": []}`, http.StatusNotFound)
		}
	case failure:
		http.Error(w, fmt.Sprintf(`{"errors": [%q]}`, response.message), response.status)
	case listing:
		keys := slices.Sorted(maps.Keys(response))
		keys = slices.DeleteFunc(keys, func(key string) bool { return key <= r.URL.Query().Get("after") })
		json.NewEncoder(w).Encode(fields{"data": fields{"keys": keys, "key_info": response}})
	default:
		json.NewEncoder(w).Encode(fields{"data": response})
	}
}

// checkText checks that got contains want, and does not contain unwanted unless that is empty.
func checkText(t *testing.T, got, want, unwanted string) {
	t.Helper()
	if !strings.Contains(got, want) {
		t.Errorf("%q is missing from:\n%s", want, got)
	}
	if unwanted != "" && strings.Contains(got, unwanted) {
		t.Errorf("%q must not be in:\n%s", unwanted, got)
	}
}
