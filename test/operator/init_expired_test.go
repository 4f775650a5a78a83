// SPDX-License-Identifier: Apache-2.0

package operator

import (
	"fmt"
	"os"
	"strings"
	"testing"
	"time"

	"funlab.casa/omen/internal/testutil/wait"
)

// The site has imported a new intermediate CA, and has left the expired CA as the default.
func TestHintsReplaceExpiredDefaultIssuer(t *testing.T) {
	f := server.NewFleet(t)
	for _, mount := range []string{"site_root", "other_root", "site"} {
		f.Write("sys/mounts/"+mount, map[string]any{"type": "pki", "config": map[string]any{"max_lease_ttl": "87600h"}})
	}
	for _, root := range []string{"site_root", "other_root"} {
		f.Write(root+"/root/generate/internal", map[string]any{"common_name": root, "key_type": "ec", "ttl": "87600h"})
	}
	addIssuer := func(root, name, ttl string) (path string, serial any) {
		request := f.Write("site/intermediate/generate/internal", map[string]any{"common_name": name, "key_type": "ec"})
		signed := f.Write(root+"/root/sign-intermediate", map[string]any{"csr": request["csr"], "ttl": ttl})
		imported := f.Write("site/intermediate/set-signed", map[string]any{"certificate": signed["certificate"]})
		f.Write("site/issuers/import/cert", map[string]any{"pem_bundle": signed["issuing_ca"]})
		return "site/issuer/" + strings.Trim(fmt.Sprint(imported["imported_issuers"]), "[]"), signed["serial_number"]
	}
	addIssuer("site_root", "expired", "1s")
	expired := fmt.Sprint(f.Read("site/config/issuers")["default"])
	expiry := time.Now().Add(time.Second)
	wait.For(t, time.Minute, "the issuer to expire", func() bool { return time.Now().After(expiry) })
	command := "init -y --pki site --address " + os.Getenv("BAO_ADDR")
	runOmenLine(t, command).expect(1, "expired at", "a separate mount")

	// None of these four issuers may become the default.
	addIssuer("other_root", "foreign", "43800h")
	revokedByRoot, serial := addIssuer("site_root", "revoked-by-root", "43800h")
	f.Write("site_root/revoke", map[string]any{"serial_number": serial})
	revoked, _ := addIssuer("site_root", "revoked-in-mount", "43800h")
	f.Write(revoked+"/revoke", nil)
	request := f.Write("other_root/intermediate/generate/internal", map[string]any{"common_name": "keyless", "key_type": "ec"})
	keyless := f.Write("site_root/root/sign-intermediate", map[string]any{"csr": request["csr"], "ttl": "43800h"})
	f.Write("site/issuers/import/cert", map[string]any{"pem_bundle": keyless["certificate"]})
	runOmenLine(t, command).expect(1, "expired at", "a separate mount")

	// The operator must choose between two valid issuers.
	first, _ := addIssuer("site_root", "first", "43800h")
	second, _ := addIssuer("site_root", "second", "43800h")
	runOmenLine(t, command).expect(1, "expired at", "a separate mount")

	f.Delete(second)
	runOmenLine(t, command).expect(1, "a valid issuer under the same root")

	// The only remaining candidate is unreadable, so it may be revoked.
	f.Delete(revoked)
	f.Delete(revokedByRoot)
	got := runThroughProxy(t, denyingProxy(t, first), "omen init -y --pki site --address $BAO_ADDR")
	got.expect(1, "expired at", "a separate mount")
	got.expectAbsent("bao write")

	runOmenLine(t, command).after("expired at").runHint("bao write").expect(0)
	runOmenLine(t, command).expect(0)
	if got := f.Read("site/issuer/" + expired)["leaf_not_after_behavior"]; got != "err" {
		t.Errorf("the expired issuer's leaf_not_after_behavior is %v", got)
	}

	f.Write("site/config/issuers", map[string]any{"default": expired})
	runOmenLine(t, command).expect(0, "no host can renew")

	// An unreadable issuer justifies neither a new default nor a new root.
	got = runThroughProxy(t, denyingProxy(t, first), "omen status")
	got.expect(10, "expired", "may not read the other issuers of site")
	got.expectAbsent("config/issuers")
	got.expectAbsent("omen ca replace")

	// The CRL of a root outside OpenBao is unknown.
	f.Delete("sys/mounts/site_root")
	runOmenLine(t, "status").after("cannot see whether").runHint("bao write").expect(0)
	runOmenLine(t, "status").expectAbsent("expired")
}
