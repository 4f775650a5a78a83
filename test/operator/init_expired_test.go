// SPDX-License-Identifier: Apache-2.0

package operator

import (
	"fmt"
	"os"
	"testing"
	"time"

	"funlab.casa/omen/internal/testutil/wait"
)

// The site has imported a new intermediate CA, and has left the expired CA as the default.
func TestHintsReplaceExpiredDefaultIssuer(t *testing.T) {
	f := server.NewFleet(t)
	for _, mount := range []string{"site_root", "site"} {
		f.Write("sys/mounts/"+mount, map[string]any{"type": "pki", "config": map[string]any{"max_lease_ttl": "87600h"}})
	}
	f.Write("site_root/root/generate/internal", map[string]any{"common_name": "Site", "key_type": "ec", "ttl": "87600h"})
	addIssuer := func(ttl string) {
		runShell(t, "bao write -field=csr site/intermediate/generate/internal key_type=ec common_name="+ttl+
			" | bao write -field=certificate site_root/root/sign-intermediate csr=- format=pem_bundle ttl="+ttl+
			" | bao write site/intermediate/set-signed certificate=-").expect(0)
	}
	addIssuer("1s")
	expired := fmt.Sprint(f.Read("site/config/issuers")["default"])
	expiry := time.Now().Add(time.Second)
	wait.For(t, time.Minute, "the issuer to expire", func() bool { return time.Now().After(expiry) })
	command := "init -y --pki site --address " + os.Getenv("BAO_ADDR")
	runOmenLine(t, command).expect(1, "expired at", "a separate mount")

	addIssuer("43800h")
	runOmenLine(t, command).after("expired at").runHint("bao write").expect(0)
	runOmenLine(t, command).expect(0)
	if got := f.Read("site/issuer/" + expired)["leaf_not_after_behavior"]; got != "err" {
		t.Errorf("the expired issuer's leaf_not_after_behavior is %v", got)
	}

	f.Write("site/config/issuers", map[string]any{"default": expired})
	runOmenLine(t, command).expect(0, "no host can renew")
	runOmenLine(t, "status").after("Make it the default").runHint("bao write").expect(0)
	runOmenLine(t, "status").expectAbsent("expired")
}
