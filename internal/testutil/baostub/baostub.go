// SPDX-License-Identifier: Apache-2.0

// Package baostub serves fixed responses in place of OpenBao. It provides the damaged states and the
// failures of single requests that a real server cannot produce on demand. Start with [Start].
package baostub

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

// A Stub responds to requests and records the writes.
type Stub struct {
	Client *openbao.Client
	Server *httptest.Server

	mu        sync.Mutex
	responses map[string]any
	writes    []string // each entry has the format "METHOD PATH BODY"
}

type (
	// Listing is the response to a list request. It maps each key to its details.
	Listing map[string]any
	// Failure is an error response.
	Failure struct {
		Status  int
		Message string
	}
)

// Denied returns the response to a token that lacks a permission.
func Denied() Failure { return Failure{Status: http.StatusForbidden, Message: "permission denied"} }

// Broken returns the response of a server whose storage fails.
func Broken() Failure {
	return Failure{Status: http.StatusInternalServerError, Message: "storage failed"}
}

// Start starts a stub, and connects a client to it.
func Start(t *testing.T) *Stub {
	t.Helper()
	s := &Stub{responses: map[string]any{"PUT auth/tpm/fleet": openbao.Fields{"revision": 1}}}
	s.Server = httptest.NewUnstartedServer(s)
	s.Server.EnableHTTP2 = true // parallel requests then share one handshake
	s.Server.StartTLS()
	t.Cleanup(s.Server.Close)
	t.Setenv("BAO_ADDR", s.Server.URL)
	t.Setenv("BAO_CACERT_BYTES", x509util.EncodePEM(s.Server.Certificate()))
	t.Setenv("BAO_TOKEN", "test")
	s.Client = openbao.Connect(t.Context())
	must.OK(t, s.Client.Err())
	s.Client.AuthPath = openbao.DefaultAuthPath
	return s
}

// Set defines the response to a request, which is a path for a read and "METHOD PATH" for a write. A
// response of the type func() any is called for each request.
func (s *Stub) Set(request string, response any) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.responses[request] = response
}

// Written returns the writes so far, one per line.
func (s *Stub) Written() string {
	s.mu.Lock()
	defer s.mu.Unlock()
	return strings.Join(s.writes, "\n")
}

func (s *Stub) ServeHTTP(w http.ResponseWriter, r *http.Request) {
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
	if r.URL.Query().Get("version") == "latest" { // OpenBao accepts this for a mount, but not in the catalog
		response = Failure{Status: http.StatusBadRequest, Message: "not a valid semantic version"}
	}
	switch response := response.(type) {
	case nil:
		if r.Method == http.MethodGet {
			http.Error(w, `{"errors": []}`, http.StatusNotFound)
		}
	case Failure:
		http.Error(w, fmt.Sprintf(`{"errors": [%q]}`, response.Message), response.Status)
	case Listing:
		keys := slices.Sorted(maps.Keys(response))
		keys = slices.DeleteFunc(keys, func(key string) bool { return key <= r.URL.Query().Get("after") })
		_ = json.NewEncoder(w).Encode(openbao.Fields{"data": openbao.Fields{"keys": keys, "key_info": response}})
	default:
		_ = json.NewEncoder(w).Encode(openbao.Fields{"data": response})
	}
}

// CheckText checks that got contains want, and does not contain unwanted unless that is empty.
func CheckText(t *testing.T, got, want, unwanted string) {
	t.Helper()
	if !strings.Contains(got, want) {
		t.Errorf("%q is missing from:\n%s", want, got)
	}
	if unwanted != "" && strings.Contains(got, unwanted) {
		t.Errorf("%q must not be in:\n%s", unwanted, got)
	}
}
