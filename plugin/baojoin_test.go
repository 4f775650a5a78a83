// SPDX-License-Identifier: Apache-2.0

package plugin

import (
	"errors"
	"io"
	"net/http"
	"testing"

	"github.com/openbao/openbao/api/v2"

	"funlab.casa/omen/internal/testutil/must"
)

// httpResult is the response to an unauthenticated GET request.
type httpResult struct {
	status            int
	contentType, body string
}

func (s *baoServer) get(path string, headers ...string) httpResult {
	s.t.Helper()
	req, err := http.NewRequestWithContext(s.t.Context(), http.MethodGet, s.anon.Address()+"/v1/"+path, nil)
	must.OK(s.t, err)
	for i := 0; i < len(headers); i += 2 {
		req.Header.Set(headers[i], headers[i+1])
	}
	resp, err := http.DefaultClient.Do(req)
	must.OK(s.t, err)
	defer func() { must.OK(s.t, resp.Body.Close()) }()
	text, err := io.ReadAll(resp.Body)
	must.OK(s.t, err)
	return httpResult{resp.StatusCode, resp.Header.Get("Content-Type"), string(text)}
}

// testJoinDocument checks that a client without a token can fetch a join document by its hash, byte
// for byte, until the document is deleted. All other operations on join documents must require a
// token.
func (s *baoServer) testJoinDocument() {
	name := s.write("auth/tpm/join-document", map[string]any{"document": nonCanonicalDocument}).Data["sha256"].(string)
	if got := s.get("auth/tpm/join/" + name); got != (httpResult{http.StatusOK, "application/json", nonCanonicalDocument}) {
		s.t.Errorf("got %+v", got)
	}
	if got := s.get("auth/tpm/join/"+name, "X-Vault-Wrap-TTL", "1h"); got.status != http.StatusBadRequest {
		s.t.Errorf("a wrapped document: %+v", got)
	}
	for path, want := range map[string]int{
		"auth/tpm/join/" + joinDocumentHash(nil): http.StatusNotFound,
		"auth/tpm/join/":                         http.StatusNotFound,
		"auth/tpm/join/../config":                http.StatusForbidden,
		"auth/tpm/join-document/" + name:         http.StatusForbidden,
		"auth/tpm/join-document?list=true":       http.StatusForbidden,
		"auth/tpm/join/" + name + "?list=true":   http.StatusNotFound,
	} {
		if got := s.get(path); got.status != want {
			s.t.Errorf("%s: %+v", path, got)
		}
	}
	_, err := s.anon.Logical().Write("auth/tpm/join-document", map[string]any{"document": "{}"})
	wantStatus(s.t, err, http.StatusForbidden)
	_, err = s.root.Logical().Delete("auth/tpm/join-document/" + name)
	must.OK(s.t, err)
	if got := s.get("auth/tpm/join/" + name); got.status != http.StatusNotFound {
		s.t.Errorf("withdrawn: %+v", got)
	}
}

func wantStatus(t *testing.T, err error, want int) {
	t.Helper()
	var e *api.ResponseError
	if !errors.As(err, &e) || e.StatusCode != want {
		t.Errorf("got %v, want HTTP %d", err, want)
	}
}
