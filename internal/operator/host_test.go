// SPDX-License-Identifier: Apache-2.0

package operator

import (
	"encoding/json"
	"slices"
	"strings"
	"testing"
	"time"

	"funlab.casa/omen/attest/bootpolicy"
	"funlab.casa/omen/internal/operator/health"
	"funlab.casa/omen/internal/operator/openbao"
	"funlab.casa/omen/internal/operator/snapshot"
	"funlab.casa/omen/internal/testutil/fleettest"
	"funlab.casa/omen/internal/testutil/must"
)

func TestOpenFindsFleetMounts(t *testing.T) {
	_, bao := newTestFleet(t)
	if bao.AuthPath != fleettest.AuthPath || bao.Accessor == "" || !slices.Equal(bao.PKIMounts, []string{fleettest.PKIPath, fleettest.ClientsPKIPath}) {
		t.Errorf("found %+v", bao)
	}
}

func TestHostsFiltersByQuery(t *testing.T) {
	f, bao := newTestFleet(t)
	web1 := f.Enrol("web1", "nginx", "web1.example.test")
	f.Enrol("web2", "nginx", "web2.example.test")
	db := f.Enrol("db", "postgresql", "db.example.test")
	web1.Login()
	f.Write(fleettest.AuthPath+"/host/db/quarantine", nil)
	if _, rule := db.TryLogin(); rule == "" {
		t.Fatal("a quarantined host can log in")
	}
	for name, tc := range map[string]struct {
		query snapshot.HostQuery
		want  []string
	}{
		"all":                     {snapshot.HostQuery{}, []string{"db", "web1", "web2"}},
		"a pattern":               {snapshot.HostQuery{Names: []string{"web*"}}, []string{"web1", "web2"}},
		"two patterns":            {snapshot.HostQuery{Names: []string{"d?", "web2"}}, []string{"db", "web2"}},
		"a state":                 {snapshot.HostQuery{States: []string{"quarantined"}}, []string{"db"}},
		"unseen for a week":       {snapshot.HostQuery{UnseenFor: 7 * 24 * time.Hour}, nil},
		"unseen for a nanosecond": {snapshot.HostQuery{UnseenFor: time.Nanosecond}, []string{"db", "web1", "web2"}},
	} {
		hosts := snapshot.Hosts(bao, tc.query)
		must.OK(t, bao.Err())
		var names []string
		for _, h := range hosts {
			names = append(names, h.Name)
		}
		if !slices.Equal(names, tc.want) {
			t.Errorf("%s: %q", name, names)
		}
	}
	if c := bao.Child(); len(snapshot.Hosts(c, snapshot.HostQuery{Names: []string{"web["}})) > 0 || c.Err() == nil {
		t.Error("an invalid pattern was accepted")
	}
	h := bao.Host("web1")
	if err := bao.Err(); err != nil || h.LastRefusal != nil {
		t.Errorf("%+v, %v", h, err)
	}
	h = bao.Host("db")
	must.OK(t, bao.Err())
	if h.LastRefusal == nil || h.LastRefusal.Rule != "host-disabled" || time.Since(h.LastRefusal.At) > time.Minute || !h.LastSeen.IsZero() {
		t.Errorf("%+v, refused %+v", h, h.LastRefusal)
	}
	if c := bao.Child(); snapshot.RequireHost(c, "nobody").State != "" || c.Err() == nil {
		t.Error("requireHost found a nonexistent host")
	}
}

func TestRefusalHintsForHostWithoutRoles(t *testing.T) {
	host := new(snapshot.Host)
	must.OK(t, json.Unmarshal([]byte(`{"last_refusal": {"rule": "ek-certificate"}}`), host))
	hints := strings.Join(host.RefusalHints("auth/tpm"), "\n")
	if !strings.Contains(hints, "auth/tpm/role/ROLE") {
		t.Errorf("got hints:\n%s", hints)
	}
}

func TestAcceptBootCommandForPinnedHost(t *testing.T) {
	pinned := snapshot.Host{Name: "web", PCRDigests: []string{"old"}}
	rejectedWith := func(pcr0 string) *openbao.BootVerdict {
		state := bootpolicy.State{Bank: "sha256", PCRs: []int{0}, Values: []string{pcr0}, PCRDigest: "new"}
		return &openbao.BootVerdict{Role: "omen", State: state}
	}
	measured := rejectedWith(strings.Repeat("2a", 32))
	unmeasured := rejectedWith(strings.Repeat("00", 32))
	accepted := &openbao.BootVerdict{Role: "bao-agent", Accepted: true}
	for want, boots := range map[string][]*openbao.BootVerdict{
		"omen baseline promote web":             {measured},
		"omen baseline promote web --role omen": {accepted, measured},
		"":                                      {unmeasured},
	} {
		if got := pinned.AdviseOnBoot(boots).Command; got != want {
			t.Errorf("got %q, want %q", got, want)
		}
	}
}

func TestHostWithoutEventLogIsNotReportedAsSecureBootOff(t *testing.T) {
	f, bao := newTestFleet(t)
	f.Write(fleettest.AuthPath+"/role/"+fleettest.AuthRole, map[string]any{"secure_boot": "monitor"})
	web := f.Enrol("web", "nginx", "web.example.test")
	web.TPM.Events = nil // the firmware measures the boot, but provides no event log
	web.Login()
	hosts := snapshot.Hosts(bao, snapshot.HostQuery{})
	must.OK(t, bao.Err())
	if got := hosts[0].SecureBootSummary(); got != "Secure Boot state unknown" {
		t.Errorf("before reading the verdict: %q", got)
	}
	snapshot.LoadSecureBoot(bao, hosts)
	must.OK(t, bao.Err())
	if got := hosts[0].SecureBootSummary(); got != "no event log" {
		t.Errorf("after reading the verdict: %q", got)
	}
}

// The test takes one host through enrolment, renewal, a changed boot, a cloned TPM and quarantine,
// and checks the suggested next steps at each point.
func TestDescribeHostLifecycle(t *testing.T) {
	f, bao := newTestFleet(t)
	f.Write(fleettest.AuthPath+"/role/"+fleettest.AuthRole, map[string]any{"secure_boot": "monitor"})
	web := f.Enrol("web", "nginx", "web.example.test")
	checkNextSteps := func(want string) *snapshot.HostDetail {
		t.Helper()
		d := snapshot.DescribeHost(bao, "web", false)
		must.OK(t, bao.Err())
		findings := health.Assess(snapshot.ForHosts(bao, []*snapshot.Host{&d.Host}, nil), nil).About("web")
		// This fleet has neither a join document nor reports, so some checks never run after a login.
		findings = slices.DeleteFunc(findings, func(f *health.Finding) bool { return f.Host == "" || f.Level == health.NotChecked && d.HasLoggedIn() })
		if got := strings.Join(health.NextSteps(findings), "; "); !strings.Contains(got, want) || want == "" && got != "" {
			t.Errorf("next steps are %q, want %q", got, want)
		}
		return d
	}
	checkNextSteps(`run "omen-agent renew" on the host`)
	web.Login()
	checkNextSteps("omen apply")
	web.Renew(fleettest.PKIPath, "web.nginx", "web.example.test")
	if d := checkNextSteps(""); len(d.Boots) != 1 || !d.Boots[0].ChangedAt.IsZero() || len(d.Boots[0].Findings) > 0 || d.Boot != "monitored" {
		t.Errorf("after the first boot: %+v", d.Boots)
	}
	web.TPM.Reset()
	must.OK(t, web.TPM.Extend(0x000b, 4, make([]byte, 32)))
	web.Login()
	d := checkNextSteps("")
	if changes := d.Boots[0].Changes; len(changes) != 1 || changes[0].PCR != 4 {
		t.Errorf("moved: %v", changes)
	}
	snapshot := web.TPM.Clone()
	web.TPM.Reset()
	web.Login()
	web.TPM = snapshot
	if _, rule := web.TryLogin(); rule != "clone" {
		t.Fatalf("a copy of the TPM is refused by %q", rule)
	}
	if d := checkNextSteps("If the TPM was cleared"); len(d.Alarms) != 1 || d.Alarms[0].Rule != "clone" {
		t.Errorf("alarms %+v", d.Alarms)
	}
	f.Write(fleettest.AuthPath+"/host/web/quarantine", nil)
	checkNextSteps("omen enable web")
}
