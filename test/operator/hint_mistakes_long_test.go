// SPDX-License-Identifier: Apache-2.0

//go:build long

package operator

import (
	"testing"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/internal/testutil/fleettest"
)

// A host with a new motherboard shows up as a pending TPM, so operators are likely to try "omen
// approve" first.
func TestApproveExistingHostSuggestsReplace(t *testing.T) {
	f := newInitializedFleet(t, "")
	f.Write(rolePath, map[string]any{"way_in": "pending"})
	f.Enrol("web", "nginx", "web.example.test")
	newTPM := f.NewHost("board")
	wantRejected(t, newTPM, attest.RulePending)
	got := runOmen(t, newTPM.ID.Code().String(), "approve", "web")
	got.expect(3, "already exists")
	got.runHint("omen replace-tpm").expect(0)
	newTPM.Login()
}

// Tutorials often create a root with the default lifetime of its mount, which is only 32 days.
func TestInitWarnsAboutShortLivedCA(t *testing.T) {
	f := newFleet(t)
	f.Delete(fleettest.PKIPath + "/root")
	f.Write(fleettest.PKIPath+"/root/generate/internal", map[string]any{"common_name": "Brief", "key_type": "ec", "ttl": "768h"})
	command := "init -y --pki " + fleettest.PKIPath + " --address " + getenv(t, "BAO_ADDR")
	runOmenLine(t, command).after("no host can renew after that")
	runOmenLine(t, "ca replace -y").expect(10, "Brief 2")
	finishRotation(t, 2)
	runOmenLine(t, command).expectAbsent("no host can renew after that")
}

func TestApplyFailsWhileFleetIsLocked(t *testing.T) {
	f := newInitializedFleet(t, "")
	chdirToFleet(t, hostTable(f.NewHost("web")))
	runShell(t, "bao write auth/tpm/fleet busy=60 revision=$(bao read -field=revision auth/tpm/fleet)").expect(0)
	runOmenLine(t, "apply -y").expect(3, "has been changing the fleet", "hint: nothing was changed: run the same command again")
}
