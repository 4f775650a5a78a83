// SPDX-License-Identifier: Apache-2.0

package bao

import (
	"fmt"
	"net/http"
	"strings"
	"testing"

	"funlab.casa/omen/internal/shared/packagelist"
	"funlab.casa/omen/internal/testutil/must"
)

// If the controller could not read a host's list, that host's policy would no longer follow the additions.
func TestReadPackageListAcceptsLongestResponse(t *testing.T) {
	path := "/" + strings.Repeat("<", packagelist.MaxPathLength-10) // JSON has six bytes for each of these
	var list packagelist.List
	for i := range packagelist.MaxSize / packagelist.MaxPathLength / 2 {
		list.Diversions = append(list.Diversions, packagelist.Diversion{From: fmt.Sprint(path, i), To: path})
	}
	text := list.String()
	must.Get(packagelist.Parse(text))(t)
	client := newClientForNodes(t, newFakeNode(t, func(w http.ResponseWriter, _ *http.Request) {
		respond(w, map[string]any{"data": map[string]any{"list": text}})
	}))
	if got, err := client.ReadPackageList(t.Context(), &Session{Node: client.Nodes()[0]}, "web"); got != text {
		t.Errorf("got %d of %d bytes: %v", len(got), len(text), err)
	}
}
