// SPDX-License-Identifier: Apache-2.0

package bao

import (
	"context"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"net/http"
	"strings"
	"testing"
	"time"

	"funlab.casa/omen/internal/testutil/stall"
)

const pinnedDocument = `{"version":1}`

func digestOf(text string) string {
	sum := sha256.Sum256([]byte(text))
	return hex.EncodeToString(sum[:])
}

func textHandler(text string) http.HandlerFunc {
	return func(w http.ResponseWriter, _ *http.Request) { _, _ = w.Write([]byte(text)) }
}

// FetchPinned must accept a server with an unknown CA, and must send it nothing but the path.
func TestFetchPinnedSendsOnlyPath(t *testing.T) {
	t.Setenv("HTTPS_PROXY", "http://127.0.0.1:1")
	n := newFakeNode(t, textHandler(pinnedDocument))
	text, err := FetchPinned(t.Context(), n.URL, "teamé/auth/tpm/join/x", digestOf(pinnedDocument), 100)
	if err != nil || string(text) != pinnedDocument {
		t.Fatalf("%q, %v", text, err)
	}
	requests := n.receivedRequests()
	requests[0].header.Del("Connection") // "Connection: close" is expected
	if len(requests) != 1 || requests[0].method != http.MethodGet || requests[0].path != "/v1/teamé/auth/tpm/join/x" || len(requests[0].body) > 0 || len(requests[0].header) > 0 {
		t.Errorf("the server received %+v", requests)
	}
}

func TestFetchPinnedRejectsBadResponses(t *testing.T) {
	redirectTarget := newFakeNode(t, textHandler(pinnedDocument))
	for name, tc := range map[string]struct {
		handler  http.HandlerFunc
		wantKind Kind
	}{
		"one byte changed": {textHandler(strings.Replace(pinnedDocument, "1", "2", 1)), KindBadResponse},
		"one byte more":    {textHandler(pinnedDocument + "\n"), KindBadResponse},
		"empty":            {textHandler(""), KindBadResponse},
		"larger than the limit": {func(w http.ResponseWriter, r *http.Request) {
			for r.Context().Err() == nil {
				if _, err := w.Write(make([]byte, 1<<10)); err != nil {
					return
				}
			}
		}, KindBadResponse},
		"stalled body": {func(w http.ResponseWriter, r *http.Request) {
			_, _ = w.Write([]byte("{"))
			_ = http.NewResponseController(w).Flush()
			stall.Handler(w, r)
		}, KindOverloaded},
		"redirect": {func(w http.ResponseWriter, r *http.Request) {
			http.Redirect(w, r, redirectTarget.URL+r.URL.Path, http.StatusTemporaryRedirect)
		}, KindRedirect},
		"withdrawn":     {errorHandler(http.StatusNotFound), KindRejected},
		"no such mount": {errorHandler(http.StatusForbidden, "permission denied"), KindDenied},
		"sealed":        {errorHandler(http.StatusServiceUnavailable, "Vault is sealed"), KindSealed},
		"the document in an error": {func(w http.ResponseWriter, r *http.Request) {
			w.WriteHeader(http.StatusNotFound)
			textHandler(pinnedDocument)(w, r)
		}, KindRejected},
		"the document, compressed twice": {func(w http.ResponseWriter, r *http.Request) {
			w.Header().Set("Content-Encoding", "gzip")
			textHandler("\x1f\x8b")(w, r)
		}, KindBadResponse},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			timeout := time.Minute
			if tc.wantKind == KindOverloaded { // this case runs until the timeout
				timeout = 5 * time.Second
			}
			ctx, cancel := context.WithTimeout(t.Context(), timeout)
			defer cancel()
			text, err := FetchPinned(ctx, newFakeNode(t, tc.handler).URL, "auth/tpm/join/x", digestOf(pinnedDocument), 100)
			var e *Error
			if !errors.As(err, &e) || e.Kind != tc.wantKind || text != nil {
				t.Errorf("%q, %v", text, err)
			}
			if !e.Retryable() && e.Hint() == "" {
				t.Errorf("no hint for: %v", err)
			}
		})
	}
	for _, address := range []string{"http://127.0.0.1:1", "https://user:secret@127.0.0.1:1", "https://127.0.0.1:1/x", "https://"} {
		if _, err := FetchPinned(t.Context(), address, "auth/tpm/join/x", digestOf(pinnedDocument), 100); asError(t, err).Kind != KindRejected {
			t.Errorf("%s: %v", address, err)
		}
	}
	if len(redirectTarget.receivedRequests()) > 0 {
		t.Error("a redirect was followed")
	}
}
