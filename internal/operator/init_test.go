// SPDX-License-Identifier: Apache-2.0

package operator

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"funlab.casa/omen/internal/operator/openbao"
	"funlab.casa/omen/internal/operator/plan"
	"funlab.casa/omen/internal/operator/setup"
	"funlab.casa/omen/internal/testutil/fleettest"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/util/x509util"
)

// initAndCheckIdempotent runs "omen init", and checks that a second run without options has nothing
// to do. It returns the first plan.
func initAndCheckIdempotent(t *testing.T, bao *openbao.Client, opts setup.InitOptions) *plan.Plan {
	t.Helper()
	p, _ := setup.Init(bao, opts)
	must.OK(t, p.Execute())
	if second, _ := setup.Init(bao, setup.InitOptions{}); second.Err() != nil || len(second.Steps) > 0 {
		t.Fatalf("left to do: %q, %v", second.Commands(), second.Err())
	}
	return p
}

func TestInitUpdatesExistingFleet(t *testing.T) {
	f, bao := newTestFleet(t)
	f.StoreJoinDocument()
	t.Run("options update the role", func(t *testing.T) {
		f.Write(fleettest.AuthPath+"/role/"+fleettest.AuthRole, map[string]any{"ek_classes": "hardware"})
		p := initAndCheckIdempotent(t, bao.Child(), setup.InitOptions{VirtualRoots: bao.Config().VirtualRoots, CAName: "Other"})
		if classes := fmt.Sprint(f.Read(fleettest.AuthPath + "/role/" + fleettest.AuthRole)["ek_classes"]); classes != "[hardware virtual]" {
			t.Errorf("the role accepts %s", classes)
		}
		if !strings.Contains(fmt.Sprint(p.Notes), "--ca-name") {
			t.Errorf("notes: %q", p.Notes)
		}
	})
	t.Run("reused root", func(t *testing.T) {
		p := initAndCheckIdempotent(t, bao.Child(), setup.InitOptions{PKI: "second_int"})
		if strings.Contains(fmt.Sprint(p.Notes), "existing root") {
			t.Errorf("notes for a new root: %q", p.Notes)
		}
		p, _ = setup.Init(bao.Child(), setup.InitOptions{PKI: "second"})
		must.OK(t, p.Err())
		if !strings.Contains(fmt.Sprint(p.Notes), `signed by the existing root "Omen Root CA" in second_root`) {
			t.Errorf("notes for a reused root: %q", p.Notes)
		}
		initAndCheckIdempotent(t, bao.Child(), setup.InitOptions{PKI: "pki_int"})
	})
	t.Run("CA replaced", func(t *testing.T) {
		f.MountPKI("pki_root")
		replaceByHand := func(number string) (root any) {
			root = f.Write("pki_root/root/rotate/internal", map[string]any{"common_name": "Root " + number, "issuer_name": "root-" + number, "key_type": "ec", "ttl": "900h"})["certificate"]
			csr := f.Write("pki_int/intermediate/generate/internal", map[string]any{"common_name": "CA " + number, "key_type": "ec"})["csr"]
			signed := f.Write("pki_root/issuer/root-"+number+"/sign-intermediate", map[string]any{"csr": csr, "common_name": "CA " + number, "ttl": "800h"})["certificate"]
			id := f.Write("pki_int/intermediate/set-signed", map[string]any{"certificate": signed})["imported_issuers"].([]any)[0]
			f.Write("pki_int/config/issuers", map[string]any{"default": id})
			return root
		}
		root := replaceByHand("2")
		if p, _ := setup.Init(bao.Child(), setup.InitOptions{}); !strings.Contains(fmt.Sprint(p.Err()), `no longer chains to the fleet's root, but to "Root 2"`) {
			t.Errorf("omen init takes a new root from the mount: %v", p.Err())
		}
		initAndCheckIdempotent(t, bao, setup.InitOptions{PKIRoot: fmt.Sprint(root)})
		// No --pki-root is needed, because the key of Root 2 is in the same mount.
		root = replaceByHand("3")
		initAndCheckIdempotent(t, bao, setup.InitOptions{})
		f.Delete("sys/mounts/pki_root") // now only the join document has the root
		initAndCheckIdempotent(t, bao, setup.InitOptions{})
		if got := strings.TrimSpace(bao.Fleet().PKI.Root); got != root {
			t.Errorf("hosts get the root\n%s", got)
		}
	})
}

// With OpenBao 2.6.2, "omen init" passes the version check and fails later, when it lists the nodes
// of the fake server.
func TestInitRejectsUnsupportedServers(t *testing.T) {
	for fields, want := range map[string]string{
		`"version": "2.6.1"`:                      "omen needs 2.6.2 or newer",
		`"version": "2.6.2"`:                      "does not list its nodes",
		`"version": "2.6.2-1.el9"`:                "does not list its nodes",
		`"version": "2.7.2-1.el10_2"`:             "does not list its nodes",
		`"version": "v2.10.0+hsm"`:                "does not list its nodes",
		`"version": "2.5.1-1.el10_3"`:             "omen needs 2.6.2 or newer",
		`"version": "main"`:                       "cannot parse OpenBao's version",
		`"version": "1.14.0"`:                     "is HashiCorp Vault 1.14.0",
		`"version": "2.7.0", "enterprise": false`: "is HashiCorp Vault 2.7.0",
	} {
		s := httptest.NewTLSServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
			fmt.Fprintf(w, `{"initialized": true, %s}`, fields)
		}))
		t.Cleanup(s.Close)
		t.Setenv("BAO_ADDR", s.URL)
		t.Setenv("BAO_CACERT_BYTES", x509util.EncodePEM(s.Certificate()))
		t.Setenv("BAO_TOKEN", "any")
		if p, _ := setup.Init(openbao.Connect(t.Context()), setup.InitOptions{}); !strings.Contains(fmt.Sprint(p.Err()), want) {
			t.Errorf("%s: %v", fields, p.Err())
		}
	}
}
