// SPDX-License-Identifier: Apache-2.0

package bao

import (
	"fmt"
	"net/http"
	"testing"
)

func TestReadKeylimeAsksForPackedPageAndChecksIt(t *testing.T) {
	for uuid, isValid := range map[string]bool{"": true, "../agents": false} {
		binding := "null"
		if uuid != "" {
			binding = fmt.Sprintf(`{"uuid": %q}`, uuid)
		}
		client := newClientForNodes(t, newFakeNode(t, func(w http.ResponseWriter, r *http.Request) {
			if r.URL.Query().Get("packed") != "true" {
				t.Errorf("the query is %q", r.URL.RawQuery)
			}
			respond(w, map[string]any{"data": map[string]any{"page": `{"hosts": [{"name": "web", "binding": ` + binding + `}]}`}})
		}))
		fleet, err := client.ReadKeylime(t.Context(), &Session{Node: client.Nodes()[0]})
		if got := err == nil && len(fleet.Hosts) == 1; got != isValid {
			t.Errorf("UUID %q: got %+v, %v", uuid, fleet, err)
		}
	}
}
