// SPDX-License-Identifier: Apache-2.0

package operator

import (
	"fmt"
	"testing"

	"funlab.casa/omen/internal/shared/keylimestate"
	"funlab.casa/omen/internal/shared/report"
)

func TestWaitSkipsHostThatNeedsCommand(t *testing.T) {
	t.Parallel()
	f := newKeylimeFleet(t)
	f.reportNode(keylimestate.Failing, keylimestate.Findings{})
	f.omen("apply -y --wait 1h --without tenant").expect(10, "omen enable node", "did not wait for node, because no wait can help")
}

func TestWaitIgnoresPollFromBeforeVisit(t *testing.T) {
	t.Parallel()
	f := newKeylimeFleet(t)
	f.reportNode(keylimestate.Attested, keylimestate.Findings{})
	f.omen("apply -y").expect(0, "node +attested by Keylime")

	f.node.SendReport(report.Report{Version: "0.3.0", Document: f.StoreJoinDocument()})
	f.file = writeFleetFile(t, f.hosts+fmt.Sprintf("ssh = %q\n", "root@"+startClosingListener(t)))
	got := f.omen("apply -y --wait 3s")
	got.expect(10, "no poll of Keylime has started since this change")
	got.expectAbsent("attested by Keylime")
}
