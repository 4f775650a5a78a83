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
)

const pinnedText = `{"version":1}`

func digestOf(text string) string {
	sum := sha256.Sum256([]byte(text))
	return hex.EncodeToString(sum[:])
}

func says(text string) http.HandlerFunc {
	return func(w http.ResponseWriter, _ *http.Request) { _, _ = w.Write([]byte(text)) }
}

// TestPinned: the server's certificate is of a CA that this host does not know, and it is
// told nothing but the path.
func TestPinned(t *testing.T) {
	t.Setenv("HTTPS_PROXY", "http://127.0.0.1:1")
	n := newNode(t, says(pinnedText))
	text, err := Pinned(t.Context(), n.URL, "teamé/auth/tpm/join/x", digestOf(pinnedText), 100)
	if err != nil || string(text) != pinnedText {
		t.Fatalf("%q, %v", text, err)
	}
	asked := n.asked()
	asked[0].header.Del("Connection") // close
	if len(asked) != 1 || asked[0].method != http.MethodGet || asked[0].path != "/v1/teamé/auth/tpm/join/x" || len(asked[0].body) > 0 || len(asked[0].header) > 0 {
		t.Errorf("the server was told %+v", asked)
	}
}

// TestPinnedRefuses has servers that give another thing, or no end of it.
func TestPinnedRefuses(t *testing.T) {
	elsewhere := newNode(t, says(pinnedText))
	for name, row := range map[string]struct {
		handler http.HandlerFunc
		kind    Kind
	}{
		"one byte changed": {says(strings.Replace(pinnedText, "1", "2", 1)), KindGarbage},
		"one byte more":    {says(pinnedText + "\n"), KindGarbage},
		"nothing":          {says(""), KindGarbage},
		"more than asked for": {func(w http.ResponseWriter, r *http.Request) {
			for r.Context().Err() == nil {
				if _, err := w.Write(make([]byte, 1<<10)); err != nil {
					return
				}
			}
		}, KindGarbage},
		"no end": {func(w http.ResponseWriter, r *http.Request) {
			_, _ = w.Write([]byte("{"))
			_ = http.NewResponseController(w).Flush()
			<-r.Context().Done()
		}, KindOverloaded},
		"another address": {func(w http.ResponseWriter, r *http.Request) {
			http.Redirect(w, r, elsewhere.URL+r.URL.Path, http.StatusTemporaryRedirect)
		}, KindRedirect},
		"withdrawn":     {errorAnswer(http.StatusNotFound), KindRejected},
		"no such mount": {errorAnswer(http.StatusForbidden, "permission denied"), KindDenied},
		"sealed":        {errorAnswer(http.StatusServiceUnavailable, "Vault is sealed"), KindSealed},
		"the document in an error": {func(w http.ResponseWriter, r *http.Request) {
			w.WriteHeader(http.StatusNotFound)
			says(pinnedText)(w, r)
		}, KindRejected},
		"the document, compressed twice": {func(w http.ResponseWriter, r *http.Request) {
			w.Header().Set("Content-Encoding", "gzip")
			says("\x1f\x8b")(w, r)
		}, KindGarbage},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			limit := time.Minute
			if row.kind == KindOverloaded { // it waits for the limit
				limit = 5 * time.Second
			}
			ctx, cancel := context.WithTimeout(t.Context(), limit)
			defer cancel()
			text, err := Pinned(ctx, newNode(t, row.handler).URL, "auth/tpm/join/x", digestOf(pinnedText), 100)
			var e *Error
			if !errors.As(err, &e) || e.Kind != row.kind || text != nil {
				t.Errorf("%q, %v", text, err)
			}
			if !e.Retryable() && e.Hint() == "" {
				t.Errorf("no remedy for: %v", err)
			}
		})
	}
	for _, address := range []string{"http://127.0.0.1:1", "https://user:secret@127.0.0.1:1", "https://127.0.0.1:1/x", "https://"} {
		if _, err := Pinned(t.Context(), address, "auth/tpm/join/x", digestOf(pinnedText), 100); asError(t, err).Kind != KindRejected {
			t.Errorf("%s: %v", address, err)
		}
	}
	if len(elsewhere.asked()) > 0 {
		t.Error("a redirect was followed")
	}
}
