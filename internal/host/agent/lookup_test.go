// SPDX-License-Identifier: Apache-2.0

package agent

import (
	"crypto/x509"
	"fmt"
	"net/http"
	"net/http/httptest"
	"path/filepath"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"funlab.casa/omen/internal/host/bao"
	"funlab.casa/omen/internal/shared/config"
	"funlab.casa/omen/internal/shared/report"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/issuer"
)

// connectTo points the agent at a server with the given handler, and returns a session there.
func (a *Agent) connectTo(t *testing.T, handler http.HandlerFunc) *bao.Session {
	t.Helper()
	server := httptest.NewTLSServer(handler)
	t.Cleanup(server.Close)
	caFile := filepath.Join(t.TempDir(), "ca.pem")
	writePrivateFile(t, caFile, string(issuer.EncodeCertificates([]*x509.Certificate{server.Certificate()})))
	a.bao = must.Get(bao.New(bao.Config{Addresses: []string{server.URL}, CAFile: caFile, AuthPath: "auth/tpm"}))(t)
	t.Cleanup(a.bao.Close)
	return &bao.Session{Host: "web", Node: a.bao.Nodes()[0], Expiry: time.Now().Add(time.Hour)}
}

func TestLookupFindsRevokedAndForgottenCertificates(t *testing.T) {
	for name, tc := range map[string]struct {
		status, revokedAt    int
		document             string
		revoked, wantRevoked []string
		fromProxy            bool
		wantResent           bool
	}{
		"valid":                  {status: 200, document: "digest"},
		"revoked":                {status: 200, revokedAt: 1, wantRevoked: []string{"01"}},
		"outage":                 {status: 500, document: "digest", revoked: []string{"01"}, wantRevoked: []string{"01"}},
		"renewed since":          {status: 200, revoked: []string{"00"}},
		"forgotten":              {status: 404, document: "digest", wantResent: true},
		"forgotten without join": {status: 404},
		"proxy's error page":     {status: 404, document: "digest", fromProxy: true},
	} {
		a := newAgentWithStateDir(t.TempDir())
		a.config = &config.Config{PKI: config.PKI{Path: "pki"}, Certificates: []config.Certificate{{Name: "absent"}, {Name: "web"}, {Name: "unstored"}}}
		var resent atomic.Bool
		session := a.connectTo(t, func(w http.ResponseWriter, r *http.Request) {
			switch {
			case r.URL.Path == "/v1/pki/cert/01":
				w.WriteHeader(tc.status)
			case r.Method == http.MethodGet:
				w.WriteHeader(http.StatusNotFound)
			default:
				resent.Store(true)
			}
			if tc.fromProxy {
				fmt.Fprint(w, "<html>Not Found</html>")
				return
			}
			fmt.Fprintf(w, `{"request_id": "1", "data": {"revocation_time": %d}}`, tc.revokedAt)
		})
		must.OK(t, a.updateState(func(saved *stateFile) {
			saved.Revoked = tc.revoked
			saved.Reported.Report = &report.Report{Document: tc.document, Certificates: []report.Certificate{{Name: "web", Serial: "01"}, {Name: "unstored", Serial: "02"}}}
		}))
		must.OK(t, a.lookUpCertificates(t.Context(), session))
		if got := a.loadState().Revoked; !slices.Equal(got, tc.wantRevoked) || resent.Load() != tc.wantResent {
			t.Errorf("%s: revoked %q; report resent: %t", name, got, resent.Load())
		}
	}
}

func TestOnlyRevokedCertificateIsRenewed(t *testing.T) {
	a, _ := newAgentWithInstalledSets(t)
	web := wantDue(t, a, "").Certificates[1]
	must.OK(t, a.updateState(func(saved *stateFile) { saved.Revoked = []string{web.Serial} }))
	wantDue(t, a, causeRevoked, "web")
}
