// SPDX-License-Identifier: Apache-2.0

//go:build long

package operator

import (
	"os"
	"testing"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/internal/testutil/fleettest"
)

// The machine with a host's new board waits for approval, so operators try omen approve first.
func TestHintForApprovalOfNewBoard(t *testing.T) {
	f := initialized(t, "")
	f.Write(rolePath, map[string]any{"way_in": "pending"})
	f.Enrol("web", "nginx", "web.example.test")
	board := f.Host("board")
	refused(t, board, attest.RulePending)
	said := types(t, board.ID.Code().String(), "approve", "web")
	said.ends(3, "already exists")
	said.follow("omen replace").ends(0)
	board.LogIn()
}

// Tutorials leave a root with the lifetime of its mount, which is 32 days.
func TestHintForShortCA(t *testing.T) {
	f := server.New(t)
	f.Delete(fleettest.PKI + "/root")
	f.Write(fleettest.PKI+"/root/generate/internal", map[string]any{"common_name": "Brief", "key_type": "ec", "ttl": "768h"})
	line := "init -y --pki " + fleettest.PKI + " --address " + os.Getenv("BAO_ADDR")
	says(t, line).from("expires on").follow("omen ca replace").ends(10, "Brief 2")
	finish(t, 2)
	says(t, line).lacks("expires on")
}

func TestApplyWhileAnotherOperatorWorks(t *testing.T) {
	f := initialized(t, "")
	inFolder(t, listed(f.Host("web")))
	atShell(t, "bao write auth/tpm/fleet busy=60 revision=$(bao read -field=revision auth/tpm/fleet)").ends(0)
	says(t, "apply -y").ends(3, "has been changing the fleet", "hint: nothing was changed: run the same command again")
}
