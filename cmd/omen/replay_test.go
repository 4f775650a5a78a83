// SPDX-License-Identifier: Apache-2.0

package main

import (
	"bytes"
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"io"
	"maps"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"

	"funlab.casa/omen/internal/testutil/listenerca"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/termtest"
)

// replayProxy records OpenBao's responses to a command, and then replays them with hostile text
// appended to selected fields.
type replayProxy struct {
	*httptest.Server
	t        *testing.T
	upstream string // address of the real OpenBao
	client   *http.Client

	mu             sync.Mutex
	responses      map[string][]recordedResponse // keyed by request
	requestCounts  map[string]int
	lastRequest    string          // last request of the recorded command
	abortingFields map[string]bool // fields whose tampering made a command exit early
	// tamperedFields names the fields to tamper with, or a request to reject. It is nil while the proxy
	// is recording.
	tamperedFields []string
}

type recordedResponse struct {
	status int
	body   any // decoded JSON
}

// startReplayProxy starts a proxy in front of the OpenBao at BAO_ADDR, and then sets BAO_ADDR to
// the proxy's address.
func startReplayProxy(t *testing.T) *replayProxy {
	t.Helper()
	ca, err := os.ReadFile(os.Getenv("BAO_CACERT"))
	must.OK(t, err)
	pool := x509.NewCertPool()
	pool.AppendCertsFromPEM(ca)
	p := &replayProxy{t: t, abortingFields: map[string]bool{}, upstream: os.Getenv("BAO_ADDR"), client: &http.Client{Transport: &http.Transport{TLSClientConfig: &tls.Config{RootCAs: pool}}}}
	proxyCA, err := listenerca.New("tape")
	must.OK(t, err)
	certificate, key, err := proxyCA.IssueServerCert("127.0.0.1", nil, []net.IP{net.IPv4(127, 0, 0, 1)})
	must.OK(t, err)
	pair, err := tls.X509KeyPair(certificate, key)
	must.OK(t, err)
	p.Server = httptest.NewUnstartedServer(p)
	p.TLS = &tls.Config{Certificates: []tls.Certificate{pair}}
	p.StartTLS()
	t.Cleanup(p.Close)
	bundle := filepath.Join(t.TempDir(), "ca.pem")
	must.OK(t, os.WriteFile(bundle, append(ca, proxyCA.PEM()...), 0o600))
	t.Setenv("BAO_CACERT", bundle)
	// Use a Unix socket, because a thousand TLS handshakes would take a minute.
	socket := filepath.Join(t.TempDir(), "bao")
	listener, err := net.Listen("unix", socket)
	must.OK(t, err)
	go func() { _ = http.Serve(listener, p) }() // returns when the listener is closed
	t.Cleanup(func() { _ = listener.Close() })
	t.Setenv("BAO_ADDR", "unix://"+socket)
	return p
}

// tamperEachField records one run of a command, replays it with tampered fields, and passes the
// output of each replay to check. It first tampers with many fields at once. If the command then
// sends different requests, it splits the fields in half and tries each half.
func (p *replayProxy) tamperEachField(t *testing.T, args []string, stdin string, check func(tampered, stdout, stderr string)) {
	t.Helper()
	p.runCommand(t, args, stdin, nil)
	baseline := p.copyRequestCounts()
	fields := p.fieldNames()
	var bisect func(fields []string)
	bisect = func(fields []string) {
		if len(fields) == 0 {
			return
		}
		out, errs := p.runCommand(t, args, stdin, fields)
		check(strings.Join(fields, ", "), out, errs)
		switch {
		case maps.Equal(p.copyRequestCounts(), baseline):
		// This field makes the command stop before it reads the other fields, so test it
		// separately.
		case len(fields) == 1:
			p.abortingFields[fields[0]] = true
		default:
			bisect(fields[:len(fields)/2])
			bisect(fields[len(fields)/2:])
		}
	}
	bisect(slices.DeleteFunc(slices.Clone(fields), func(name string) bool { return p.abortingFields[name] }))
	for _, name := range fields {
		if p.abortingFields[name] {
			bisect([]string{name})
		}
	}
}

// runCommand runs a command while the proxy tampers with the given fields. If tampered is nil, the
// proxy records OpenBao's responses instead.
func (p *replayProxy) runCommand(t *testing.T, args []string, stdin string, tampered []string) (stdout, stderr string) {
	t.Helper()
	p.mu.Lock()
	p.requestCounts = map[string]int{}
	p.tamperedFields = tampered
	if tampered == nil {
		p.responses = map[string][]recordedResponse{}
	}
	p.mu.Unlock()
	var out, errs strings.Builder
	run(t.Context(), args, strings.NewReader(stdin), &out, &errs)
	return out.String(), errs.String()
}

// fieldNames returns the names of all string fields in the recorded responses, plus two
// pseudo-fields. Tampering with "warnings" injects a warning. Tampering with the pseudo-field named
// after the last request rejects that request.
func (p *replayProxy) fieldNames() []string {
	p.mu.Lock()
	defer p.mu.Unlock()
	names := map[string]bool{"warnings": true, p.lastRequest: true}
	for _, responses := range p.responses {
		for _, recorded := range responses {
			mapStrings("", recorded.body, func(name, text string) string { names[name] = true; return text })
		}
	}
	return slices.Sorted(maps.Keys(names))
}

// copyRequestCounts returns how often the most recent run sent each request.
func (p *replayProxy) copyRequestCounts() map[string]int {
	p.mu.Lock()
	defer p.mu.Unlock()
	return maps.Clone(p.requestCounts)
}

// ServeHTTP replays the recorded response, and appends hostile text to the selected fields. It
// returns 404 for a request that was not recorded.
func (p *replayProxy) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	p.mu.Lock()
	defer p.mu.Unlock()
	request := r.Method + " " + r.Header.Get("X-Vault-Namespace") + r.URL.String()
	if p.tamperedFields == nil {
		p.responses[request] = append(p.responses[request], p.forward(r))
		p.lastRequest = request
	}
	recorded := recordedResponse{http.StatusNotFound, map[string]any{"errors": []any{}}}
	if responses := p.responses[request]; len(responses) > 0 {
		recorded = responses[min(p.requestCounts[request], len(responses)-1)]
	}
	p.requestCounts[request]++
	switch {
	case slices.Contains(p.tamperedFields, request):
		recorded = recordedResponse{http.StatusBadRequest, map[string]any{"errors": []string{"no" + termtest.HostileInput}}}
	case slices.Contains(p.tamperedFields, "warnings") && r.Method != http.MethodGet:
		fields, _ := recorded.body.(map[string]any)
		fields = maps.Clone(fields)
		fields["warnings"] = []string{"ignored" + termtest.HostileInput}
		recorded = recordedResponse{http.StatusOK, fields}
	default:
		recorded.body = mapStrings("", recorded.body, func(name, text string) string {
			if slices.Contains(p.tamperedFields, name) {
				return text + termtest.HostileInput
			}
			return text
		})
	}
	w.WriteHeader(recorded.status)
	_ = json.NewEncoder(w).Encode(recorded.body)
}

// forward sends the request to the real OpenBao and decodes the response.
func (p *replayProxy) forward(r *http.Request) recordedResponse {
	request, err := http.NewRequestWithContext(context.WithoutCancel(r.Context()), r.Method, p.upstream+r.URL.String(), r.Body)
	must.OK(p.t, err)
	request.Header = r.Header.Clone()
	response, err := p.client.Do(request)
	must.OK(p.t, err)
	defer func() { _ = response.Body.Close() }()
	body, err := io.ReadAll(response.Body)
	must.OK(p.t, err)
	// Rewrite the node addresses, so that requests to individual nodes also go through the proxy.
	if strings.HasSuffix(r.URL.Path, "/sys/ha-status") {
		body = bytes.ReplaceAll(body, []byte(p.upstream), []byte(p.URL))
	}
	recorded := recordedResponse{status: response.StatusCode, body: map[string]any{}}
	if len(body) > 0 {
		decoder := json.NewDecoder(bytes.NewReader(body))
		decoder.UseNumber()
		must.OK(p.t, decoder.Decode(&recorded.body))
	}
	return recorded
}

// mapStrings returns a copy of a JSON value with transform applied to every string. transform also
// receives the name of the string's field. Object keys are transformed too, because host and mount
// names appear as keys.
func mapStrings(name string, value any, transform func(name, text string) string) any {
	switch v := value.(type) {
	case string:
		return transform(name, v)
	case []any:
		result := make([]any, len(v))
		for i, item := range v {
			result[i] = mapStrings(name, item, transform)
		}
		return result
	case map[string]any:
		result := map[string]any{}
		keyName := "a key of " + name
		// In a list response, the keys of "key_info" must match the entries of "keys".
		if name == "key_info" {
			keyName = "keys"
		}
		for key, item := range v {
			result[transform(keyName, key)] = mapStrings(key, item, transform)
		}
		return result
	default:
		return value
	}
}
