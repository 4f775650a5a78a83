// SPDX-License-Identifier: Apache-2.0

package bao

import (
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"net/http"
	"strings"
	"testing"
	"time"
)

func rawHandler(status int, body string) http.HandlerFunc {
	return func(w http.ResponseWriter, _ *http.Request) {
		w.WriteHeader(status)
		fmt.Fprint(w, body)
	}
}

func TestReadValues(t *testing.T) {
	const value = "hunter2"
	const denial = "1 error occurred:\n\t* permission denied\n\n"
	kvHandler := func(data map[string]any) http.HandlerFunc {
		return func(w http.ResponseWriter, _ *http.Request) {
			respond(w, map[string]any{"data": map[string]any{"data": data}})
		}
	}
	tooManyKeys := map[string]any{}
	for i := range maxKeys + 1 {
		tooManyKeys[fmt.Sprint(i)] = value
	}
	var current http.HandlerFunc
	client := newClientForNodes(t, newFakeNode(t, func(w http.ResponseWriter, r *http.Request) { current(w, r) }))
	for name, tc := range map[string]struct {
		handler       http.HandlerFunc
		tokenTTL      time.Duration
		wantErr       string // substring of the error, or "" for success
		wantServerErr bool
	}{
		"maximum size":           {kvHandler(map[string]any{"a": strings.Repeat("x", MaxValuesSize), "A_1.b-c": ""}), time.Minute, "", false},
		"total too large":        {kvHandler(map[string]any{"a": strings.Repeat("x", MaxValuesSize), "b": value}), time.Minute, "larger than 65536 bytes", false},
		"response too large":     {kvHandler(map[string]any{"a": strings.Repeat("x", maxResponseSize)}), time.Minute, "larger than 65536 bytes", false},
		"too many keys":          {kvHandler(tooManyKeys), time.Minute, "65 keys", false},
		"a path":                 {kvHandler(map[string]any{"a/b": value}), time.Minute, "not a valid file name", false},
		"a hidden file":          {kvHandler(map[string]any{".new": value}), time.Minute, "not a valid file name", false},
		"key with newline":       {kvHandler(map[string]any{"a\n": value}), time.Minute, "not a valid file name", false},
		"a list":                 {kvHandler(map[string]any{"a": []string{value}}), time.Minute, "is not text", false},
		"maximum size in base64": {kvHandler(map[string]any{"a:base64": base64.StdEncoding.EncodeToString(make([]byte, MaxValuesSize))}), time.Minute, "", false},
		"too long in base64":     {kvHandler(map[string]any{"a:base64": base64.StdEncoding.EncodeToString(make([]byte, MaxValuesSize+1))}), time.Minute, "larger than 65536 bytes", false},
		"invalid base64":         {kvHandler(map[string]any{"a:base64": value}), time.Minute, "not valid base64", false},
		"a path in base64":       {kvHandler(map[string]any{"../a:base64": "AA=="}), time.Minute, "not a valid file name", false},
		"text and base64":        {kvHandler(map[string]any{"a": value, "a:base64": "AA=="}), time.Minute, "name the same file", false},
		"mangled":                {kvHandler(map[string]any{"a": value + "\ufffd"}), time.Minute, "U+FFFD", false},
		"no keys":                {kvHandler(map[string]any{}), time.Minute, ErrNoValue.Error(), false},
		"deleted":                {rawHandler(404, `{"errors":[]}`), time.Minute, ErrNoValue.Error(), false},
		"no mount":               {errorHandler(404, "no handler for route"), time.Minute, "no handler for route", true},
		"proxy, text":            {rawHandler(404, "404 page not found"), time.Minute, "HTTP 404", true},
		"proxy, HTML":            {rawHandler(404, "<html>Not Found</html>"), time.Minute, "HTTP 404", true},
		"proxy, JSON":            {rawHandler(404, `{"message":"no Route matched"}`), time.Minute, "HTTP 404", true},
		"proxy, no body":         {rawHandler(404, ""), time.Minute, "HTTP 404", true},
		"proxy, no fields":       {rawHandler(404, "{}"), time.Minute, "HTTP 404", true},
		"proxy denies":           {rawHandler(403, "<html>permission denied</html>"), time.Minute, "HTTP 403", true},
		"denied":                 {errorHandler(403, denial), time.Minute, ErrReadDenied.Error(), false},
		"token about to expire":  {errorHandler(403, denial), time.Second, "token-expired", true},
		"sealed":                 {errorHandler(503, "Vault is sealed"), time.Minute, "sealed", true},
		"busy":                   {errorHandler(429), time.Minute, "busy", true},
		"failing":                {errorHandler(500), time.Minute, "failing", true},
		"not KV":                 {kvHandler(nil), time.Minute, "not from KV version 2", true},
	} {
		current = tc.handler
		_, err := client.ReadValues(t.Context(), &Session{Node: client.Nodes()[0], Expiry: time.Now().Add(tc.tokenTTL)}, "shared", "wifi")
		message := fmt.Sprint(err)
		if (err == nil) != (tc.wantErr == "") || !strings.Contains(message, tc.wantErr) || strings.Contains(message, value) || errors.As(err, new(*Error)) != tc.wantServerErr {
			t.Errorf("%s: %v", name, err)
		}
	}
}

func TestValuesAreRedacted(t *testing.T) {
	values, err := NewValues(map[string]any{"psk": "hunter2"})
	if err != nil || values.Reveal()["psk"] != "hunter2" {
		t.Fatal(err)
	}
	var output strings.Builder
	fmt.Fprintf(&output, "%v %+v %#v", values, &values, struct{ v Values }{values})
	slog.New(slog.NewTextHandler(&output, nil)).Info("", "values", values)
	if err := json.NewEncoder(&output).Encode(map[string]any{"values": values}); err != nil || strings.Contains(output.String(), "hunter2") {
		t.Errorf("%s, %v", &output, err)
	}
}
