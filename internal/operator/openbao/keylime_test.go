// SPDX-License-Identifier: Apache-2.0

package openbao

import (
	"encoding/json"
	"net/http"
	"net/http/httptest"
	"slices"
	"sync/atomic"
	"testing"

	"funlab.casa/omen/internal/shared/keylimestate"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/util/x509util"
)

// keylimePage returns a page of two names. Each host has a violation with its name as the reason. Like the
// plugin, it leaves out the record of a deleted host.
func keylimePage(names []string, after string) keylimestate.Fleet {
	names = slices.DeleteFunc(slices.Clone(names), func(name string) bool { return name <= after })
	page := keylimestate.Fleet{Hosts: []keylimestate.Host{}}
	if len(names) > 2 {
		names = names[:2]
		page.Next = names[1]
	}
	for _, name := range names {
		if name != "web-deleted" {
			page.Hosts = append(page.Hosts, keylimestate.Host{Name: name, Violation: &keylimestate.Violation{Reason: name}})
		}
	}
	return page
}

func TestKeylimeRecordFindsHostOnAnyPage(t *testing.T) {
	names := []string{"0", "a", "db", "web", "web-a", "web-deleted", "web0", "web1", "web10", "web11", "web2", "x", "y", "z"}
	var requests atomic.Int32
	server := httptest.NewTLSServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		requests.Add(1)
		_ = json.NewEncoder(w).Encode(Fields{"data": keylimePage(names, r.URL.Query().Get("after"))})
	}))
	defer server.Close()
	t.Setenv("BAO_ADDR", server.URL)
	t.Setenv("BAO_CACERT_BYTES", x509util.EncodePEM(server.Certificate()))
	t.Setenv("BAO_TOKEN", "test")
	c := Connect(t.Context())
	c.AuthPath = DefaultAuthPath

	for host, hasRecord := range map[string]bool{
		"0": true, "a": true, "web": true, "web0": true, "web1": true, "web10": true, "web2": true, "z": true,
		"b": false, "web-deleted": false, "web3": false, "zz": false,
	} {
		violation := c.KeylimeRecord(host).Violation
		must.OK(t, c.Err())
		if (violation != nil) != hasRecord || (hasRecord && violation.Reason != host) {
			t.Errorf("%s: got the violation %+v", host, violation)
		}
	}

	requests.Store(0)
	c.KeylimeRecord("web10")
	if got := requests.Load(); got != 1 {
		t.Errorf("got %d requests, want only the page with the host", got)
	}
}
