// SPDX-License-Identifier: Apache-2.0

package operator

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"funlab.casa/omen/internal/testutil/wait"
)

// The site has imported a new intermediate CA, and has left the expired CA as the default.
func TestExpiredDefaultIssuerIsDiagnosed(t *testing.T) {
	t.Parallel()
	f := newFleet(t)
	for _, mount := range []string{"site_root", "site"} {
		f.Write("sys/mounts/"+mount, map[string]any{"type": "pki", "config": map[string]any{"max_lease_ttl": "87600h"}})
	}
	f.Write("site_root/root/generate/internal", map[string]any{"common_name": "site_root", "key_type": "ec", "ttl": "87600h"})
	addIssuer := func(name, ttl string) (id string) {
		request := f.Write("site/intermediate/generate/internal", map[string]any{"common_name": name, "key_type": "ec"})
		signed := f.Write("site_root/root/sign-intermediate", map[string]any{"csr": request["csr"], "ttl": ttl})
		imported := f.Write("site/intermediate/set-signed", map[string]any{"certificate": signed["certificate"]})
		f.Write("site/issuers/import/cert", map[string]any{"pem_bundle": signed["issuing_ca"]})
		return strings.Trim(fmt.Sprint(imported["imported_issuers"]), "[]")
	}
	addIssuer("expired", "1s")
	expired := fmt.Sprint(f.Read("site/config/issuers")["default"])
	expiry := time.Now().Add(time.Second)
	wait.For(t, time.Minute, "the issuer to expire", func() bool { return time.Now().After(expiry) })
	command := "init -y --pki site --address " + getenv(t, "BAO_ADDR")
	valid := addIssuer("valid", "43800h")
	runOmenLine(t, command).expect(1, "expired at", "needs a valid default issuer")

	f.Write("site/config/issuers", map[string]any{"default": valid})
	runOmenLine(t, command).expect(0)
	if got := f.Read("site/issuer/" + expired)["leaf_not_after_behavior"]; got != "err" {
		t.Errorf("the expired issuer's leaf_not_after_behavior is %v", got)
	}

	f.Write("site/config/issuers", map[string]any{"default": expired})
	f.Write("site/config/auto-tidy", map[string]any{"enabled": false})
	repaired := runOmenLine(t, command)
	repaired.expect(10, "OpenBao is not ready", "expired at", "remove expired certificates")
	repaired.expectAbsent("OpenBao is ready")
	runOmenLine(t, command+" --output json").expect(10, `"problems"`, `"steps_done": 0`)

	got := runOmenLine(t, "status")
	got.expect(10, "expired", "The CA cannot issue certificates")
	got.expectAbsent("config/issuers")
	got.expectAbsent("omen ca replace")
	got.expectAbsent("Run: omen init")
}
