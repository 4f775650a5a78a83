// SPDX-License-Identifier: Apache-2.0

package secrets

import (
	"crypto/x509"
	"fmt"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"funlab.casa/omen/internal/host/bao"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/issuer"
)

// newLogin returns a login to a server that sends the given response for every secret.
func (f *fixture) newLogin(status int, body string) Login {
	t := f.t
	server := httptest.NewTLSServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path == "/v1/sys/internal/ui/mounts/kv" {
			if f.mountUUID == "" {
				w.WriteHeader(http.StatusInternalServerError)
			}
			fmt.Fprintf(w, `{"data": {"path": "kv/", "type": "kv", "uuid": %q, "options": {"version": "2"}}}`, f.mountUUID)
			return
		}
		if f.otherPath != "" && strings.Contains(r.URL.Path, f.otherPath) {
			w.WriteHeader(http.StatusNotFound)
			fmt.Fprintln(w, `{"errors": []}`)
			return
		}
		w.WriteHeader(status)
		fmt.Fprintln(w, body)
	}))
	t.Cleanup(server.Close)
	caFile := f.Root + "/ca.pem"
	writeFile(t, caFile, string(issuer.EncodeCertificates([]*x509.Certificate{server.Certificate()})))
	client := must.Get(bao.New(bao.Config{Addresses: []string{server.URL}, CAFile: caFile, AuthPath: "auth/tpm"}))(t)
	t.Cleanup(client.Close)
	session := &bao.Session{Host: "web", Node: client.Nodes()[0], Expiry: time.Now().Add(time.Hour), Metadata: f.metadata}
	return Login{Client: client, Session: session, TPM: f, Versions: new(VersionCache)}
}

func TestSyncKeepsValueUnlessOpenBaoReplacesIt(t *testing.T) {
	const oldValue, newValue = `{"data": {"data": {"psk": "old"}}}`, `{"data": {"data": {"psk": "new"}}}`
	for name, tc := range map[string]struct {
		changes       changes
		status        int
		body          string
		reseal        bool
		want          string
		wantSeals     int
		wantResealErr bool
	}{
		"new value":                    {status: 200, body: newValue, want: "new", wantSeals: 1},
		"superseded":                   {changes: changes{supersede}, status: 200, body: newValue, want: "old", wantResealErr: true},
		"deleted version":              {status: 404, body: `{"data": {"metadata": {"version": 2}}}`},
		"absent from an unknown mount": {status: 404, body: `{"errors": []}`, want: "old"},
		"invalid value":                {status: 200, body: `{"data": {"data": {"a/b": "new"}}}`, want: "old"},
		"outage":                       {status: 500, want: "old"},
		"renewal":                      {status: 200, body: oldValue, reseal: true, want: "old", wantSeals: 1},
		"renewal in an outage":         {status: 500, reseal: true, want: "old", wantSeals: 1},
		"renewal without copy":         {changes: changes{deleteCopy}, status: 500, reseal: true, want: "old"},
		"renewal with damaged copy":    {changes: changes{damageCopy}, status: 500, reseal: true, want: "old", wantResealErr: true},
	} {
		f := tc.changes.newFixture(t)
		login := f.newLogin(tc.status, tc.body)
		login.Reseal = tc.reseal
		result := f.Sync(t.Context(), login)
		if f.value() != tc.want || f.seals != tc.wantSeals || (result.ResealErr != nil) != tc.wantResealErr {
			t.Errorf("%s: got %q after sealing %d times: %+v", name, f.value(), f.seals, result)
		}
	}
}

// The recorded mount later tells a deleted secret from a replaced mount.
func TestOutageKeepsRecordOfLastRead(t *testing.T) {
	f := newFixture(t)
	last := Record{Path: "kv/shared/wifi", Mount: "first-mount", Read: time.Unix(1000, 0)}
	f.state.Secrets = map[string]Record{"wifi": last}
	f.Sync(t.Context(), f.newLogin(http.StatusServiceUnavailable, ""))
	got := f.state.Secrets["wifi"]
	if got.Path != last.Path || got.Mount != last.Mount || !got.Read.Equal(last.Read) || !got.Transient {
		t.Errorf("got %+v, want a transient failure after %+v", got, last)
	}
}
