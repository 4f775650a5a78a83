// SPDX-License-Identifier: Apache-2.0

package operator

import (
	"fmt"
	"strings"
	"testing"

	"funlab.casa/omen/internal/operator/openbao"
	"funlab.casa/omen/internal/shared/keylimestate"
	"funlab.casa/omen/internal/testutil/fleettest"
)

// The tests of this file check that a command changes only what it has shown.

// attestedWeb is a fleet with the host "web", which Keylime attests.
type attestedWeb struct {
	*keylimeFleet
	web *fleettest.Host
}

func newAttestedWeb(t *testing.T, state keylimestate.State) attestedWeb {
	f := attestedWeb{keylimeFleet: newKeylimeFleet(t)}
	f.web = f.NewHost("web")
	f.hosts += fmt.Sprintf("[host.web]\ntpm = %q\nssh = \"web.example.test\"\nagent = \"web.example.test\"\nattest = \"old\"\n", f.web.ID)
	f.file = writeFleetFile(t, f.hosts)
	f.omen("apply -y --no-ssh").expect(0)
	f.web.Login()
	f.poll(state, false)
	return f
}

func (f attestedWeb) record() keylimestate.Record {
	hosts := openbao.Open(f.t.Context()).Keylime().Hosts
	return hosts[len(hosts)-1].Record
}

func (f attestedWeb) poll(state keylimestate.State, violation bool) {
	binding := &keylimestate.Binding{UUID: "w", TPMID: f.web.ID, AK: strings.Repeat("a", 64), Managed: true, Revision: f.record().Settings.Revision}
	status := keylimestate.Status{Agent: keylimestate.Agent{UUID: "w", Added: true, Failing: violation}, State: state, Findings: keylimestate.Findings{Violation: violation}}
	f.send(keylimestate.Report{Hosts: []keylimestate.Update{{Host: "web", Binding: binding, Status: status}}}, keylimestate.CurrentFormat)
}

func (f attestedWeb) violate() { f.poll(keylimestate.Failing, true) }

func (f attestedWeb) wantViolation(want bool) {
	f.t.Helper()
	if got := f.record().OpenViolation(); (got != nil) != want {
		f.t.Errorf("the open violation is %+v", got)
	}
}

func TestApproveChangesNoExistingHost(t *testing.T) {
	f := newAttestedWeb(t, keylimestate.Attested)
	f.violate()
	edited := strings.Replace(f.hosts, `"old"`, `"new"`, 1) + "nginx = \"pay.example.test\"\n"
	code := f.NewHost("other").ID.Code().String()
	for name, hosts := range map[string]string{"web": edited, "www": strings.Replace(edited, "[host.web]", "[host.www]\nwas = \"web\"", 1)} {
		runOmen(t, code, "approve", name, "--file", writeFleetFile(t, hosts)).expect(3, "host web already exists", "omen replace-tpm web ")
		f.omen("plan --no-ssh --commands").expectAbsent("bao write")
		f.wantViolation(true)
		if f.Read(fleettest.PKIPath+"/roles/"+name+".nginx") != nil {
			t.Errorf("the failed approval of %s has granted a name", name)
		}
	}
}
