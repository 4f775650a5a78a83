// SPDX-License-Identifier: Apache-2.0

//go:build long

package operator_test

import (
	"fmt"
	"testing"

	"funlab.casa/omen/internal/operator/openbao"
	"funlab.casa/omen/internal/operator/setup"
	"funlab.casa/omen/internal/testutil/must"
)

// The test interrupts "omen init" after each of its writes, each time in a new namespace, and
// checks that a second run completes the setup.
func TestInitResumesAfterInterruption(t *testing.T) {
	c, root := startCluster(t, 1)
	installPlugin(t, c.Nodes[0], baseVersion)
	opts := loopbackOptions(c)
	opts.Keylime = true
	proxy := must.Get(c.Nodes[0].StartProxy())(t)
	t.Cleanup(func() { must.OK(t, proxy.Close()) })
	t.Setenv("BAO_ADDR", proxy.Address)
	t.Setenv("BAO_CACERT", c.CAFile)
	for writes := 0; ; writes++ {
		namespace := fmt.Sprintf("n%d", writes)
		root.Apply(openbao.Write("sys/namespaces/"+namespace, nil))
		must.OK(t, root.Err())
		t.Setenv("BAO_NAMESPACE", namespace)
		bao, err := connect(t)
		must.OK(t, err)

		proxy.FailAtWrite(writes, true)
		if _, err := runInit(bao, opts); err == nil {
			if writes < 15 {
				t.Errorf("omen init finished after only %d writes", writes)
			}
			return
		}
		proxy.Restore()
		if _, err := runInit(bao, opts); err != nil {
			t.Errorf("cannot resume after %d writes: %v", writes, err)
			continue
		}
		checkInitComplete(t, bao, opts)
	}
}

// checkInitComplete checks that "omen init" has nothing left to do, and that each PKI mount has
// exactly one issuer.
func checkInitComplete(t *testing.T, bao *openbao.Client, opts setup.InitOptions) {
	t.Helper()
	plan, err := planInit(bao, opts)
	must.OK(t, err)
	for _, s := range plan.Steps {
		t.Errorf("%s: still missing: %s", bao.Namespace, s.Description)
	}
	for _, mount := range []string{"pki_root", "pki_int", "pki_keylime_clients"} {
		issuers := bao.ListKeys(mount + "/issuers")
		if err := bao.Err(); err != nil || len(issuers) != 1 {
			t.Errorf("%s: %s has the CAs %v: %v", bao.Namespace, mount, issuers, err)
		}
	}
}
