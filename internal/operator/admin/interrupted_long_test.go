// SPDX-License-Identifier: Apache-2.0

//go:build long

package admin_test

import (
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"fmt"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"os"
	"path/filepath"
	"sync/atomic"
	"testing"

	"funlab.casa/omen/internal/operator/admin"
	"funlab.casa/omen/internal/operator/openbao"
	"funlab.casa/omen/internal/testutil/baotest"
	"funlab.casa/omen/internal/testutil/must"
)

// line is the way to OpenBao, which breaks: after so many writes one more is made, and
// its answer is lost, as is everything after it.
type line struct {
	writes atomic.Int64 // that are answered
}

const never = 1 << 30

// lay puts the line between whoever connects next and the node.
func lay(t *testing.T, c *baotest.Cluster) *line {
	t.Helper()
	l := new(line)
	target, err := url.Parse(c.Nodes[0].Address)
	must.OK(t, err)
	ca, err := os.ReadFile(c.CAFile)
	must.OK(t, err)
	pool := x509.NewCertPool()
	pool.AppendCertsFromPEM(ca)
	way := httputil.NewSingleHostReverseProxy(target)
	way.Transport = &http.Transport{TLSClientConfig: &tls.Config{RootCAs: pool}}
	way.ModifyResponse = func(r *http.Response) error {
		if r.Request.Method != http.MethodGet && l.writes.Add(-1) < 0 {
			panic(http.ErrAbortHandler)
		}
		return nil
	}
	server := httptest.NewTLSServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if l.writes.Load() < 0 {
			panic(http.ErrAbortHandler)
		}
		way.ServeHTTP(w, r)
	}))
	t.Cleanup(server.Close)
	both := filepath.Join(t.TempDir(), "ca.pem")
	must.OK(t, os.WriteFile(both, append(ca, pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: server.Certificate().Raw})...), 0o600))
	t.Setenv("BAO_ADDR", server.URL)
	t.Setenv("BAO_CACERT", both)
	return l
}

// TestInterrupted breaks omen init off after each of its writes, each time in a namespace
// that nobody has made ready, and types it again.
func TestInterrupted(t *testing.T) {
	c, root := start(t, 1)
	install(t, c.Nodes[0], version)
	wish := here(c)
	wish.Keylime = true
	way := lay(t, c)
	for writes := int64(0); ; writes++ {
		namespace := fmt.Sprintf("n%d", writes)
		_, err := root.Make(openbao.Write("sys/namespaces/"+namespace, nil)), root.Err()
		must.OK(t, err)
		t.Setenv("BAO_NAMESPACE", namespace)
		server, err := connect(t)
		must.OK(t, err)

		way.writes.Store(writes)
		if _, err := initialize(server, wish); err == nil {
			if writes < 15 {
				t.Errorf("it was done with %d writes", writes)
			}
			return
		}
		way.writes.Store(never)
		if _, err := initialize(server, wish); err != nil {
			t.Errorf("interrupted after %d writes, it does not go on: %v", writes, err)
			continue
		}
		isReady(t, server, wish)
	}
}

// isReady finds nothing to do, and one CA in each mount.
func isReady(t *testing.T, server *openbao.Client, wish admin.Setup) {
	t.Helper()
	plan, err := look(server, wish)
	must.OK(t, err)
	for _, s := range plan.Steps {
		t.Errorf("%s: still missing: %s", server.Namespace, s.Words)
	}
	for _, mount := range []string{"pki_root", "pki_int", "pki_keylime_clients"} {
		if issuers, err := server.Keys(mount+"/issuers"), server.Err(); err != nil || len(issuers) != 1 {
			t.Errorf("%s: %s has the CAs %v: %v", server.Namespace, mount, issuers, err)
		}
	}
}
