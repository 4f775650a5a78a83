// SPDX-License-Identifier: Apache-2.0

package operator

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"funlab.casa/omen/internal/operator/health"
	"funlab.casa/omen/internal/operator/snapshot"
	"funlab.casa/omen/internal/shared/joindoc"
	"funlab.casa/omen/internal/shared/report"
	"funlab.casa/omen/internal/testutil/fleettest"
	"funlab.casa/omen/internal/testutil/must"
)

// The tests in this file cover the parts of "omen status" that need no real host. test/breakage
// covers the faults that stop a renewal.

func TestStatusReportsThreeMissedCheckIns(t *testing.T) {
	t.Parallel()
	f := newFleet(t)
	document := f.StoreJoinDocument()
	for _, name := range []string{"old", "plain", "secrets"} {
		serial := f.Enrol(name, "nginx", name+".test").Renew(fleettest.PKIPath, name+".nginx", name+".test")
		fields := map[string]any{"version": "v0.3.0", "join_document": document,
			"certificates": []report.Certificate{{Name: "nginx", Serial: serial, State: report.Served}}}
		if name == "secrets" {
			fields["secrets"] = []report.Secret{{Name: "app", State: report.SecretPresent}}
		}
		if name != "old" {
			f.Write(report.Path(fleettest.AuthPath, name), fields)
		}
	}
	for silence, want := range map[time.Duration]string{
		25 * time.Minute:  "",
		31 * time.Minute:  "secrets",
		140 * time.Minute: "secrets",
		145 * time.Minute: "plain secrets",
		39 * time.Hour:    "plain secrets",
		41 * time.Hour:    "old plain secrets",
	} {
		state, err := snapshot.Read(connect(t).FindMounts(), nil)
		must.OK(t, err)
		state.Time = state.Time.Add(silence)
		result := health.Assess(state, nil)
		var silent []string
		for _, finding := range result.Findings {
			if finding.Step == health.StepCheckIn && finding.Command == "omen-agent status" {
				silent = append(silent, finding.Host)
			}
		}
		if got := strings.Join(silent, " "); got != want {
			t.Errorf("after %s, the silent hosts are %q, want %q", silence, got, want)
		}
	}
}

func TestStatusReportsUncheckedHosts(t *testing.T) {
	t.Parallel()
	f := newFleet(t)
	digest := f.StoreJoinDocument()
	storePolicies(t, f)
	runOmen(t, "", "status").expect(0, "OpenBao is healthy")
	f.Enrol("old", "nginx", "old.test").Renew(fleettest.PKIPath, "old.nginx", "old.test")
	f.Enrol("new", "nginx", "new.test")
	f.Enrol("manual", "nginx", "manual.test").Renew(fleettest.PKIPath, "manual.nginx", "manual.test")
	f.Write(report.Path(fleettest.AuthPath, "manual"), map[string]any{"version": "v0.3.0"})
	runOmen(t, "", "status", "--quiet").expect(10, "old +not checked +The host has sent no report", "new +waiting +The host has not logged in",
		"manual +not checked +The host was set up by hand", "omen-agent doctor", "0 of 3 hosts are healthy")
	runOmen(t, "", "hosts", "--problems").expect(0, "^$")

	t.Run("token with too few permissions", func(t *testing.T) {
		setenv(t, "BAO_TOKEN", onCallTokenWithoutPolicyAccess(f))
		got := runOmen(t, "", "status")
		got.expect(10, "not checked +This token may not read the policies")
		got.runHint("omen init --policies").expect(0, "sys/policies/acl/omen-status")
		setenv(t, "BAO_TOKEN", f.CreateToken("omen-status"))
		if got := runOmen(t, "", "status"); strings.Contains(got.stdout, "This token may not read") {
			t.Errorf("the policy omen-status is not enough:\n%s", got.stdout)
		}
		runOmen(t, "", "quarantine", "old", "-y").expect(3)
	})

	document, err := joindoc.Parse([]byte(fmt.Sprint(f.Read(fleettest.AuthPath + "/join-document/" + digest)["document"])))
	must.OK(t, err)
	closed := "https://" + startClosingListener(t)
	document.Addresses = append(document.Addresses, closed)
	text, err := document.Encode()
	must.OK(t, err)
	f.Write(fleettest.AuthPath+"/join-document", map[string]any{"document": string(text)})
	f.Write(fleettest.AuthPath+"/fleet", map[string]any{"revision": f.Read(fleettest.AuthPath + "/fleet")["revision"], "join_document": joindoc.Digest(text)})
	runOmen(t, "", "status").expect(10, "not checked +This machine cannot reach the published address "+closed, "omen init --address")

	setenv(t, "BAO_ADDR", closed)
	runOmen(t, "", "status").expect(4, "the address in BAO_ADDR")
}

func TestStatusFindsHostWithoutRecord(t *testing.T) {
	t.Parallel()
	f := newFleet(t)
	f.StoreJoinDocument()
	f.Enrol("web", "nginx", "web.test")
	f.Delete(fleettest.AuthPath + "/host/web")
	got := runOmen(t, "", "status")
	got.expect(10, "web +warning +The policy omen-host-web exists, but auth/tpm/host/web does not")
	got.runHint("omen remove").expect(0)
	runOmen(t, "", "status").expect(0)
	runOmen(t, "", "status", "-f", writeFleetFile(t, "[host.web]\nnginx = \"web.test\"\n")).expect(10, "web +warning +The host was removed, but")
}
