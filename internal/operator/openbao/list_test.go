// SPDX-License-Identifier: Apache-2.0

package openbao

import (
	"encoding/json"
	"fmt"
	"net/http"
	"net/http/httptest"
	"strconv"
	"testing"

	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/util/listlimit"
	"funlab.casa/omen/internal/util/x509util"
)

// connectToLongLists returns a client of a server on which every list has the given number of entries.
func connectToLongLists(t *testing.T, entries int) *Client {
	t.Helper()
	server := httptest.NewTLSServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		after, _ := strconv.Atoi(r.URL.Query().Get("after"))
		var keys []string
		for i := after + 1; i <= min(after+10_000, entries); i++ {
			keys = append(keys, strconv.Itoa(i))
		}
		_ = json.NewEncoder(w).Encode(Fields{"data": Fields{"keys": keys}})
	}))
	t.Cleanup(server.Close)
	t.Setenv("BAO_ADDR", server.URL)
	t.Setenv("BAO_CACERT_BYTES", x509util.EncodePEM(server.Certificate()))
	t.Setenv("BAO_TOKEN", "test")
	return Connect(t.Context())
}

func TestListStopsPastItsLimit(t *testing.T) {
	c := connectToLongLists(t, listlimit.Entries+1)
	c.ListKeys("pki/roles")
	if got, want := fmt.Sprint(c.Err()), "list pki/roles: the list has more than 250000 entries"; got != want {
		t.Errorf("got %s, want %s", got, want)
	}
}

func TestListOfCertificatesMayBeLonger(t *testing.T) {
	c := connectToLongLists(t, listlimit.Entries+1)
	keys := c.ListKeys("pki/certs/revoked")
	must.OK(t, c.Err())
	if len(keys) != listlimit.Entries+1 {
		t.Errorf("got %d keys", len(keys))
	}
}
