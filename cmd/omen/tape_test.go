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

// tape records what OpenBao answers to a command, and plays it again with one field bent.
type tape struct {
	*httptest.Server
	t       *testing.T
	address string // of OpenBao
	web     *http.Client

	lock    sync.Mutex
	answers map[string][]answer // by request
	asked   map[string]int
	last    string          // request of a command
	ends    map[string]bool // fields without which some command ended early
	bent    []string        // fields, and a request that is refused
}

type answer struct {
	status int
	body   any // JSON
}

// record stands before the OpenBao of the environment.
func record(t *testing.T) *tape {
	t.Helper()
	ca, err := os.ReadFile(os.Getenv("BAO_CACERT"))
	must.OK(t, err)
	pool := x509.NewCertPool()
	pool.AppendCertsFromPEM(ca)
	p := &tape{t: t, ends: map[string]bool{}, address: os.Getenv("BAO_ADDR"), web: &http.Client{Transport: &http.Transport{TLSClientConfig: &tls.Config{RootCAs: pool}}}}
	vouches, err := listenerca.New("tape")
	must.OK(t, err)
	certificate, key, err := vouches.ServerPair("127.0.0.1", nil, []net.IP{net.IPv4(127, 0, 0, 1)})
	must.OK(t, err)
	pair, err := tls.X509KeyPair(certificate, key)
	must.OK(t, err)
	p.Server = httptest.NewUnstartedServer(p)
	p.TLS = &tls.Config{Certificates: []tls.Certificate{pair}}
	p.StartTLS()
	t.Cleanup(p.Close)
	both := filepath.Join(t.TempDir(), "ca.pem")
	must.OK(t, os.WriteFile(both, append(ca, vouches.PEM()...), 0o600))
	t.Setenv("BAO_CACERT", both)
	socket := filepath.Join(t.TempDir(), "bao") // a thousand handshakes take a minute
	listener, err := net.Listen("unix", socket)
	must.OK(t, err)
	go func() { _ = http.Serve(listener, p) }() // until the listener is closed
	t.Cleanup(func() { _ = listener.Close() })
	t.Setenv("BAO_ADDR", "unix://"+socket)
	return p
}

// each runs a command with the true answers, and then with each field bent that it reads.
func (p *tape) each(t *testing.T, args []string, stdin string, judge func(bent, stdout, stderr string)) {
	t.Helper()
	p.play(t, args, stdin, nil)
	asked, fields := p.requests(), p.fields()
	var halve func(fields []string)
	halve = func(fields []string) {
		if len(fields) == 0 {
			return
		}
		out, errs := p.play(t, args, stdin, fields)
		judge(strings.Join(fields, ", "), out, errs)
		switch {
		case maps.Equal(p.requests(), asked):
		case len(fields) == 1: // with it a command comes less far, and reads no others
			p.ends[fields[0]] = true
		default:
			halve(fields[:len(fields)/2])
			halve(fields[len(fields)/2:])
		}
	}
	halve(slices.DeleteFunc(slices.Clone(fields), func(name string) bool { return p.ends[name] }))
	for _, name := range fields {
		if p.ends[name] {
			halve([]string{name})
		}
	}
}

// play runs a command with some fields bent; with none, the answers are recorded.
func (p *tape) play(t *testing.T, args []string, stdin string, bent []string) (stdout, stderr string) {
	t.Helper()
	p.lock.Lock()
	if p.asked, p.bent = map[string]int{}, bent; bent == nil {
		p.answers = map[string][]answer{}
	}
	p.lock.Unlock()
	var out, errs strings.Builder
	run(t.Context(), args, strings.NewReader(stdin), &out, &errs)
	return out.String(), errs.String()
}

// fields are those of all answers, and what stands for warnings and for the last request.
func (p *tape) fields() []string {
	p.lock.Lock()
	defer p.lock.Unlock()
	names := map[string]bool{"warnings": true, p.last: true}
	for _, all := range p.answers {
		for _, a := range all {
			walk("", a.body, func(name, text string) string { names[name] = true; return text })
		}
	}
	return slices.Sorted(maps.Keys(names))
}

// requests are those of the last command, and how often it made each.
func (p *tape) requests() map[string]int {
	p.lock.Lock()
	defer p.lock.Unlock()
	return maps.Clone(p.asked)
}

// ServeHTTP answers as OpenBao did, but for one field. What it was never asked is not there.
func (p *tape) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	p.lock.Lock()
	defer p.lock.Unlock()
	request := r.Method + " " + r.Header.Get("X-Vault-Namespace") + r.URL.String()
	if p.bent == nil {
		p.answers[request], p.last = append(p.answers[request], p.forward(r)), request
	}
	a := answer{http.StatusNotFound, map[string]any{"errors": []any{}}}
	if all := p.answers[request]; len(all) > 0 {
		a = all[min(p.asked[request], len(all)-1)]
	}
	p.asked[request]++
	switch {
	case slices.Contains(p.bent, request):
		a = answer{http.StatusBadRequest, map[string]any{"errors": []string{"no" + termtest.Hostile}}}
	case slices.Contains(p.bent, "warnings") && r.Method != http.MethodGet:
		fields, _ := a.body.(map[string]any)
		fields = maps.Clone(fields)
		fields["warnings"] = []string{"ignored" + termtest.Hostile}
		a = answer{http.StatusOK, fields}
	default:
		a.body = walk("", a.body, func(name, text string) string {
			if slices.Contains(p.bent, name) {
				return text + termtest.Hostile
			}
			return text
		})
	}
	w.WriteHeader(a.status)
	_ = json.NewEncoder(w).Encode(a.body)
}

// forward asks OpenBao.
func (p *tape) forward(r *http.Request) answer {
	request, err := http.NewRequestWithContext(context.WithoutCancel(r.Context()), r.Method, p.address+r.URL.String(), r.Body)
	must.OK(p.t, err)
	request.Header = r.Header.Clone()
	response, err := p.web.Do(request)
	must.OK(p.t, err)
	defer func() { _ = response.Body.Close() }()
	text, err := io.ReadAll(response.Body)
	must.OK(p.t, err)
	if strings.HasSuffix(r.URL.Path, "/sys/ha-status") { // the nodes are asked through here too
		text = bytes.ReplaceAll(text, []byte(p.address), []byte(p.URL))
	}
	a := answer{status: response.StatusCode, body: map[string]any{}}
	if len(text) > 0 {
		decoder := json.NewDecoder(bytes.NewReader(text))
		decoder.UseNumber()
		must.OK(p.t, decoder.Decode(&a.body))
	}
	return a
}

// walk gives each text of a value by the name of its field, and makes a value of what comes
// back. Keys are texts as well: hosts and mounts are.
func walk(name string, value any, each func(name, text string) string) any {
	switch v := value.(type) {
	case string:
		return each(name, v)
	case []any:
		all := make([]any, len(v))
		for i, item := range v {
			all[i] = walk(name, item, each)
		}
		return all
	case map[string]any:
		all, keys := map[string]any{}, "a key of "+name
		if name == "key_info" { // of a list, which has them as well
			keys = "keys"
		}
		for key, item := range v {
			all[each(keys, key)] = walk(key, item, each)
		}
		return all
	default:
		return value
	}
}
