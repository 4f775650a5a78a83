// SPDX-License-Identifier: Apache-2.0

//go:build long

package admin_test

import (
	"fmt"
	"testing"

	"funlab.casa/omen/internal/operator/admin"
	"funlab.casa/omen/internal/operator/openbao"
	"funlab.casa/omen/internal/testutil/must"
)

// TestInterrupted breaks omen init off after each of its writes, each time in a namespace
// that nobody has made ready, and types it again.
func TestInterrupted(t *testing.T) {
	c, root := start(t, 1)
	install(t, c.Nodes[0], version)
	wish := here(c)
	wish.Keylime = true
	proxy := must.Get(c.Nodes[0].Line())(t)
	t.Cleanup(func() { must.OK(t, proxy.Close()) })
	t.Setenv("BAO_ADDR", proxy.Address)
	t.Setenv("BAO_CACERT", c.CAFile)
	for writes := 0; ; writes++ {
		namespace := fmt.Sprintf("n%d", writes)
		_, err := root.Make(openbao.Write("sys/namespaces/"+namespace, nil)), root.Err()
		must.OK(t, err)
		t.Setenv("BAO_NAMESPACE", namespace)
		server, err := connect(t)
		must.OK(t, err)

		proxy.Break(writes, true)
		if _, err := initialize(server, wish); err == nil {
			if writes < 15 {
				t.Errorf("it was done with %d writes", writes)
			}
			return
		}
		proxy.Mend()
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
