// SPDX-License-Identifier: Apache-2.0

package admin

import (
	"encoding/json"
	"slices"
	"strings"
	"testing"
	"time"

	"funlab.casa/omen/attest/bootpolicy"
	"funlab.casa/omen/internal/operator/openbao"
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
		query HostQuery
		want  []string
	}{
		"all":                     {HostQuery{}, []string{"db", "web1", "web2"}},
		"a pattern":               {HostQuery{Names: []string{"web*"}}, []string{"web1", "web2"}},
		"two patterns":            {HostQuery{Names: []string{"d?", "web2"}}, []string{"db", "web2"}},
		"a state":                 {HostQuery{States: []string{"quarantined"}}, []string{"db"}},
		"unseen for a week":       {HostQuery{UnseenFor: 7 * 24 * time.Hour}, nil},
		"unseen for a nanosecond": {HostQuery{UnseenFor: time.Nanosecond}, []string{"db", "web1", "web2"}},
	} {
		hosts := Hosts(bao, tc.query)
		must.OK(t, bao.Err())
		var names []string
		for _, h := range hosts {
			names = append(names, h.Name)
		}
		if !slices.Equal(names, tc.want) {
			t.Errorf("%s: %q", name, names)
		}
	}
	if c := bao.Child(); len(Hosts(c, HostQuery{Names: []string{"web["}})) > 0 || c.Err() == nil {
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
	if c := bao.Child(); requireHost(c, "nobody").State != "" || c.Err() == nil {
		t.Error("requireHost found a nonexistent host")
	}
}

func TestRefusalHintsForHostWithoutRoles(t *testing.T) {
	host := new(Host)
	must.OK(t, json.Unmarshal([]byte(`{"last_refusal": {"rule": "ek-certificate"}}`), host))
	hints := strings.Join(host.RefusalHints("auth/tpm", nil), "\n")
	if !strings.Contains(hints, "auth/tpm/role/ROLE") {
		t.Errorf("got hints:\n%s", hints)
	}
}

func TestAcceptBootCommandForPinnedHost(t *testing.T) {
	pinned := Host{Host: openbao.Host{Name: "web", PCRDigests: []string{"old"}}}
	rejectedWith := func(pcr0 string) *openbao.BootVerdict {
		state := bootpolicy.State{Bank: "sha256", PCRs: []int{0}, Values: []string{pcr0}, PCRDigest: "new"}
		return &openbao.BootVerdict{Role: "omen", State: state}
	}
	measured := rejectedWith(strings.Repeat("2a", 32))
	unmeasured := rejectedWith(strings.Repeat("00", 32))
	accepted := &openbao.BootVerdict{Role: "bao-agent", Accepted: true}
	for want, boots := range map[string][]*openbao.BootVerdict{
		"omen baseline promote web":                       {measured},
		"omen baseline promote web --role omen":           {accepted, measured},
		"bao write auth/tpm/host/web pcr_digests=old,new": {unmeasured},
	} {
		if got := pinned.AdviseOnBoot("auth/tpm", boots).Command; got != want {
			t.Errorf("got %q, want %q", got, want)
		}
	}
}
