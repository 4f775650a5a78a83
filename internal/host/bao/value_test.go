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

func rawAnswer(status int, body string) http.HandlerFunc {
	return func(w http.ResponseWriter, _ *http.Request) {
		w.WriteHeader(status)
		fmt.Fprint(w, body)
	}
}

func TestReadValues(t *testing.T) {
	const value = "hunter2"
	const denial = "1 error occurred:\n\t* permission denied\n\n"
	keys := func(data map[string]any) http.HandlerFunc {
		return func(w http.ResponseWriter, _ *http.Request) {
			respond(w, map[string]any{"data": map[string]any{"data": data}})
		}
	}
	many := map[string]any{}
	for i := range maxKeys + 1 {
		many[fmt.Sprint(i)] = value
	}
	var handler http.HandlerFunc
	client := clientFor(t, newNode(t, func(w http.ResponseWriter, r *http.Request) { handler(w, r) }))
	for name, row := range map[string]struct {
		answer http.HandlerFunc
		left   time.Duration // of the token
		says   string        // "" for no error
		away   bool
	}{
		"the most":           {keys(map[string]any{"a": strings.Repeat("x", MaxValues), "A_1.b-c": ""}), time.Minute, "", false},
		"too long in all":    {keys(map[string]any{"a": strings.Repeat("x", MaxValues), "b": value}), time.Minute, "more than 65536 bytes", false},
		"answer too long":    {keys(map[string]any{"a": strings.Repeat("x", maxReply)}), time.Minute, "more than 65536 bytes", false},
		"too many keys":      {keys(many), time.Minute, "65 keys", false},
		"a path":             {keys(map[string]any{"a/b": value}), time.Minute, "not the name of a file", false},
		"a hidden file":      {keys(map[string]any{".new": value}), time.Minute, "not the name of a file", false},
		"a line more":        {keys(map[string]any{"a\n": value}), time.Minute, "not the name of a file", false},
		"a list":             {keys(map[string]any{"a": []string{value}}), time.Minute, "is not text", false},
		"the most in base64": {keys(map[string]any{"a:base64": base64.StdEncoding.EncodeToString(make([]byte, MaxValues))}), time.Minute, "", false},
		"too long in base64": {keys(map[string]any{"a:base64": base64.StdEncoding.EncodeToString(make([]byte, MaxValues+1))}), time.Minute, "more than 65536 bytes", false},
		"invalid base64":     {keys(map[string]any{"a:base64": value}), time.Minute, "not valid base64", false},
		"a path in base64":   {keys(map[string]any{"../a:base64": "AA=="}), time.Minute, "not the name of a file", false},
		"text and base64":    {keys(map[string]any{"a": value, "a:base64": "AA=="}), time.Minute, "name the same file", false},
		"mangled":            {keys(map[string]any{"a": value + "\ufffd"}), time.Minute, "U+FFFD", false},
		"no keys":            {keys(map[string]any{}), time.Minute, ErrNoValue.Error(), false},
		"deleted":            {rawAnswer(404, `{"errors":[]}`), time.Minute, ErrNoValue.Error(), false},
		"no mount":           {errorAnswer(404, "no handler for route"), time.Minute, "no handler for route", true},
		"proxy, text":        {rawAnswer(404, "404 page not found"), time.Minute, "HTTP 404", true},
		"proxy, HTML":        {rawAnswer(404, "<html>Not Found</html>"), time.Minute, "HTTP 404", true},
		"proxy, JSON":        {rawAnswer(404, `{"message":"no Route matched"}`), time.Minute, "HTTP 404", true},
		"proxy, no body":     {rawAnswer(404, ""), time.Minute, "HTTP 404", true},
		"proxy, no fields":   {rawAnswer(404, "{}"), time.Minute, "HTTP 404", true},
		"proxy denies":       {rawAnswer(403, "<html>permission denied</html>"), time.Minute, "HTTP 403", true},
		"denied":             {errorAnswer(403, denial), time.Minute, ErrNoReading.Error(), false},
		"token at its end":   {errorAnswer(403, denial), time.Second, "token-over", true},
		"sealed":             {errorAnswer(503, "Vault is sealed"), time.Minute, "sealed", true},
		"busy":               {errorAnswer(429), time.Minute, "busy", true},
		"failing":            {errorAnswer(500), time.Minute, "failing", true},
		"not KV":             {keys(nil), time.Minute, "not from KV version 2", true},
	} {
		handler = row.answer
		_, err := client.ReadValues(t.Context(), &Session{Node: client.Nodes()[0], Ends: time.Now().Add(row.left)}, "shared", "wifi")
		said := fmt.Sprint(err)
		if (err == nil) != (row.says == "") || !strings.Contains(said, row.says) || strings.Contains(said, value) || errors.As(err, new(*Error)) != row.away {
			t.Errorf("%s: %v", name, err)
		}
	}
}

func TestValuesDoNotPrint(t *testing.T) {
	values, err := NewValues(map[string]any{"psk": "hunter2"})
	if err != nil || values.Reveal()["psk"] != "hunter2" {
		t.Fatal(err)
	}
	var said strings.Builder
	fmt.Fprintf(&said, "%v %+v %#v", values, &values, struct{ v Values }{values})
	slog.New(slog.NewTextHandler(&said, nil)).Info("", "values", values)
	if err := json.NewEncoder(&said).Encode(map[string]any{"values": values}); err != nil || strings.Contains(said.String(), "hunter2") {
		t.Errorf("%s, %v", &said, err)
	}
}
