// SPDX-License-Identifier: Apache-2.0

package plugin

import (
	"fmt"
	"maps"
	"strings"
	"testing"

	"github.com/openbao/openbao/sdk/v2/logical"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/attest/bootpolicy"
	"funlab.casa/omen/internal/testutil/bootlogs"
)

func TestRefusedBootOutlivesNormalBoots(t *testing.T) {
	f := newSignedBootFixture(t)
	f.bootGuest("rescue-shell")
	f.wantLoginRejected(attest.RuleBootPolicy)
	refusedID := f.signedBootID("spire", "boot")
	for _, name := range []string{bootlogs.First, "new-kernel"} {
		f.bootGuest(name)
		f.mustLogin(bootAccepted, true)
		roles := f.mustRequest(logical.ReadOperation, "verdict/spire", nil).Data["roles"].(map[string]any)
		if got := fmt.Sprint(roles["boot"].(map[string]any)["last_refused_boot"]); !strings.Contains(got, "init=/bin/bash") {
			t.Errorf("after %s: got %s", name, got)
		}
		f.wantUserError(logical.UpdateOperation, signedBootPath, map[string]any{"accept": refusedID})
	}
	before := f.snapshot()
	f.mustLogin(bootAccepted, false)
	if !maps.Equal(before, f.snapshot()) {
		t.Error("an ordinary login has changed the storage")
	}
}

func TestRefusedBootIsKeptOnlyForSameTPM(t *testing.T) {
	for id, want := range map[attest.TPMID]bool{"own": true, "": true, "other": false} {
		next := &verdictRecord{TPMID: "own", Verdict: &bootpolicy.Verdict{Accepted: true}}
		next.keepLastRefusal(&verdictRecord{TPMID: id, Verdict: new(bootpolicy.Verdict), State: new(bootpolicy.State)})
		if (next.LastRefused != nil) != want {
			t.Errorf("TPM %q: got %+v", id, next.LastRefused)
		}
	}
}
