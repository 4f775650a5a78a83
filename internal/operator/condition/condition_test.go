// SPDX-License-Identifier: Apache-2.0

package condition

import (
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"

	"funlab.casa/omen/internal/shared/pkirole"
	"funlab.casa/omen/internal/shared/report"
)

func TestIsLifetimeOutdated(t *testing.T) {
	const backdated = time.Minute
	for _, tc := range []struct {
		actual, desired time.Duration
		want            bool
	}{
		{pkirole.DefaultTTL + backdated, pkirole.DefaultTTL, false},
		{pkirole.DefaultTTL + backdated, 7 * pkirole.DefaultTTL, true},
		{pkirole.DefaultTTL + backdated, time.Hour, true},
		{8*time.Hour + backdated, pkirole.DefaultTTL, false}, // a shorter ttl from the host's agent.toml
	} {
		if got := isLifetimeOutdated(tc.actual, tc.desired); got != tc.want {
			t.Errorf("isLifetimeOutdated(%s, %s) = %t", tc.actual, tc.desired, got)
		}
	}
}

func TestOfCertificate(t *testing.T) {
	now := time.Now()
	for _, tc := range []struct {
		facts  Certificate
		alarms string
		want   []Code
	}{
		{Certificate{Exists: true, NotAfter: now.Add(7 * time.Minute), Lifetime: time.Hour}, "", nil},
		{Certificate{Exists: true, NotAfter: now.Add(6 * time.Minute), Lifetime: time.Hour}, "", []Code{Expiring}},
		{Certificate{Exists: true, NotAfter: now, State: report.NotServed}, "", []Code{Expired, NotServed}},
		{Certificate{Exists: true, Revoked: true}, "", []Code{Revoked}},
		{Certificate{Unrecorded: true}, "", []Code{Unrecorded}},
		{Certificate{State: report.NotServed}, "", []Code{Missing}},
		{Certificate{Exists: true, State: report.NotServed}, "stopped", []Code{Stopped}},
		{Certificate{Exists: true, State: report.NotServed}, "stopped served", []Code{NotServed}},
	} {
		r := new(report.Report)
		for kind := range strings.FieldsSeq(tc.alarms) {
			r.Alarms = append(r.Alarms, report.Alarm{Kind: kind})
		}
		if tc.facts.State != "" {
			tc.facts.Observed = ObservedState(report.Certificate{Serial: "01", State: tc.facts.State}, r)
		}
		if got := OfCertificate(tc.facts, now); !slices.Equal(got, tc.want) {
			t.Errorf("%+v: got %v", tc, got)
		}
	}
}

func TestOfContentIgnoresCase(t *testing.T) {
	got := OfContent(Content{Names: []string{"A.test", "old.test"}}, Content{Names: []string{"a.test", "new.test"}})
	want := []Condition{{Code: NamesMissing, Names: []string{"new.test"}}, {Code: NamesExtra, Names: []string{"old.test"}}}
	if !reflect.DeepEqual(got, want) {
		t.Errorf("got %v", got)
	}
}
