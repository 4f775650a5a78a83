// SPDX-License-Identifier: Apache-2.0

package operator

import (
	"fmt"
	"testing"

	"funlab.casa/omen/internal/testutil/fleettest"
)

func TestEnableReadsKeylimeRecordsFixedNumberOfTimes(t *testing.T) {
	t.Parallel()
	f := newKeylimeFleet(t)
	names := numbered("web%d", 5)
	tables := f.hosts
	for _, name := range names {
		tables += fmt.Sprintf("[host.%s]\ntpm = %q\nagent = [\"%[1]s.example.test\"]\nattest = true\nrequire_attestation = true\n", name, f.NewHost(name).ID)
	}
	f.file = writeFleetFile(t, tables)
	f.omen("apply -y --no-ssh").expect(0)
	for _, name := range names {
		f.Write(fleettest.AuthPath+"/host/"+name+"/quarantine", nil)
	}
	f.Delete(fleettest.AuthPath + "/host/web5/require-attestation")

	got, requests := runAndCount(t, "omen enable 'web*' -y --no-ssh --file "+f.file, "/keylime?")
	got.expect(0, "web5 would get its secrets and certificates without .*require_attestation")
	if requests != 3 {
		t.Errorf("got %d reads, want one each for the plan, its warnings and its recheck", requests)
	}
}
