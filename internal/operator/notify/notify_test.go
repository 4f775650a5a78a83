// SPDX-License-Identifier: Apache-2.0

package notify

import (
	"bytes"
	"fmt"
	"io"
	"log"
	"net"
	"net/http"
	"net/http/httptest"
	"net/mail"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"unicode/utf8"

	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/util/errhint"
)

const token = "s3cret-token"

var alert = Alert{Level: "warning", Kind: "fleet", Host: "bao", Reason: "web3 is down\n.\n~! id"}

func urlFile(t *testing.T, content string) string {
	path := filepath.Join(t.TempDir(), "url")
	must.OK(t, os.WriteFile(path, []byte(content), 0o600))
	return URLFilePrefix + path
}

// serve returns a URL with a token, and the requests that it has got.
func serve(t *testing.T, statuses ...int) (address string, requests chan string) {
	requests = make(chan string, 10)
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		body, _ := io.ReadAll(r.Body)
		status := statuses[min(len(requests), len(statuses)-1)]
		requests <- fmt.Sprintf("%s %s|%s|%s", r.Method, r.URL, r.Header.Get("Title"), body)
		w.Header().Set("Location", "/login?next="+token)
		http.Error(w, r.URL.String(), status)
	}))
	t.Cleanup(server.Close)
	return server.URL + "/" + token + "?a=1&b=$x", requests
}

func TestURLGetsTextAndHeartbeat(t *testing.T) {
	for _, format := range []string{"%s", "%s\n", "\ufeff %s\r\n\r\n"} {
		address, requests := serve(t, http.StatusOK)
		target := urlFile(t, fmt.Sprintf(format, address))
		must.OK(t, alert.Send(t.Context(), target, io.Discard))
		must.OK(t, Heartbeat(t.Context(), target))
		for _, want := range []string{"POST /" + token + "?a=1&b=$x|omen: bao|warning fleet on bao:\n" + alert.Reason + "\n", "GET /" + token + "?a=1&b=$x||"} {
			if got := <-requests; got != want {
				t.Errorf("got %q, want %q", got, want)
			}
		}
	}
}

func TestLongTextFitsNtfy(t *testing.T) {
	address, requests := serve(t, http.StatusOK)
	must.OK(t, Alert{Reason: strings.Repeat("ä", 5000)}.Send(t.Context(), urlFile(t, address), io.Discard))
	if body := strings.SplitN(<-requests, "|", 3)[2]; len(body) > 4096 || !utf8.ValidString(body) || !strings.Contains(body, "omen status") {
		t.Errorf("got %d bytes that end with %q", len(body), body[len(body)-50:])
	}
}

func TestOnlyTemporaryFailureIsRepeated(t *testing.T) {
	t.Parallel()
	for first, want := range map[int]int{http.StatusBadGateway: 2, http.StatusNotFound: 1, http.StatusFound: 1} {
		address, requests := serve(t, first, http.StatusOK)
		err := Heartbeat(t.Context(), urlFile(t, address))
		if len(requests) != want || (err == nil) != (want == 2) {
			t.Errorf("HTTP %d: got %v after %d requests", first, err, len(requests))
		}
	}
}

// answering returns the URL of a server that always gives the same response.
func answering(t *testing.T, status int, body string) string {
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		w.WriteHeader(status)
		fmt.Fprint(w, body)
	}))
	t.Cleanup(server.Close)
	return server.URL + "/" + token
}

func TestErrorNamesCauseButNotURL(t *testing.T) {
	refused, _ := serve(t, http.StatusForbidden)
	redirected, _ := serve(t, http.StatusFound)
	unverified := httptest.NewUnstartedServer(http.NotFoundHandler())
	unverified.Config.ErrorLog = log.New(io.Discard, "", 0)
	unverified.StartTLS()
	t.Cleanup(unverified.Close)
	echo := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		connection, _, _ := http.NewResponseController(w).Hijack()
		fmt.Fprintf(connection, "GET %s\r\n\r\n", r.URL)
		connection.Close()
	}))
	t.Cleanup(echo.Close)
	for name, tc := range map[string]struct{ target, want string }{
		"refused":        {urlFile(t, refused), "HTTP 403 Forbidden"},
		"redirected":     {urlFile(t, redirected), "follows no redirect"},
		"unknown CA":     {urlFile(t, unverified.URL+"/"+token), "unknown authority"},
		"no TLS":         {urlFile(t, strings.Replace(refused, "http:", "https:", 1)), "HTTP response to HTTPS client"},
		"no HTTP":        {urlFile(t, echo.URL+"/"+token), "no valid response"},
		"closed port":    {urlFile(t, "http://user:"+token+"@127.0.0.1:1/"), "connection refused"},
		"no scheme":      {urlFile(t, "ntfy.example.test/"+token), "must begin with https://"},
		"two lines":      {urlFile(t, refused+"\n"+refused), "one valid URL"},
		"raw password":   {urlFile(t, "http://user:"+token+"#%x@127.0.0.1:1/"), "percent-encode"},
		"needs JSON":     {urlFile(t, answering(t, http.StatusBadRequest, token)), "plain text"},
		"unknown check":  {urlFile(t, answering(t, http.StatusOK, "OK (not found)")), "no check with that URL"},
		"not in a file":  {refused, "only from a file"},
		"a missing file": {URLFilePrefix + "/missing", "no such file"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			err := alert.Send(t.Context(), tc.target, io.Discard)
			if got := fmt.Sprint(err, errhint.Of(err)); !strings.Contains(got, tc.want) || strings.Contains(got, token) {
				t.Errorf("got %q, want %q", got, tc.want)
			}
		})
	}
	if got := withoutURL(&net.DNSError{Name: token}).Error(); strings.Contains(got, token) {
		t.Errorf("got %q", got)
	}
}

func TestMailGoesToSendmail(t *testing.T) {
	t.Chdir(t.TempDir())
	must.OK(t, os.WriteFile("sendmail", []byte("#!/bin/sh\necho \"$* ${BAO_TOKEN-}\" >arguments\ncat >message\ntest ! -e full\n"), 0o700))
	t.Setenv("PATH", must.Get(os.Getwd())(t)+":"+os.Getenv("PATH"))
	t.Setenv("BAO_TOKEN", token)
	long := alert
	long.Host = "bao\nBcc: other@example.test"
	long.Reason += "\n" + strings.Repeat("𝄞", 2000)
	must.OK(t, long.Send(t.Context(), "ops@example.test", io.Discard))
	if got := string(must.Get(os.ReadFile("arguments"))(t)); got != "-i -- ops@example.test \n" {
		t.Errorf("sendmail has got %q", got)
	}
	message := must.Get(mail.ReadMessage(bytes.NewReader(must.Get(os.ReadFile("message"))(t))))(t)
	body := string(must.Get(io.ReadAll(message.Body))(t))
	if message.Header.Get("To") != "ops@example.test" || message.Header.Get("Bcc") != "" || !strings.Contains(body, alert.Reason) {
		t.Errorf("got %v\n%s", message.Header, body)
	}
	for line := range strings.Lines(body) {
		if len(line) > 998 {
			t.Errorf("a line has %d bytes", len(line))
		}
	}
	if err := alert.Send(t.Context(), "a@example.test, b@example.test", io.Discard); err == nil {
		t.Error("two addresses were accepted")
	}
	must.OK(t, os.WriteFile("full", nil, 0o600))
	if err := alert.Send(t.Context(), "ops@example.test", io.Discard); err == nil {
		t.Error("a refused mail counts as sent")
	}
}
