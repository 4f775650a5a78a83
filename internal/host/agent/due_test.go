// SPDX-License-Identifier: Apache-2.0

package agent

import (
	"net/netip"
	"slices"
	"testing"
	"time"

	"funlab.casa/omen/install"
)

// TestDue changes one thing a row, on a host with web due in 10 hours and mail in 11.
func TestDue(t *testing.T) {
	const hour = time.Hour
	now := time.Date(2026, 8, 22, 12, 0, 0, 0, time.UTC)
	var w wanted
	var s *State
	var web *Certificate
	var h *history
	renewed := func(cause Cause) { put(&h.renewed, Reason{cause, "web"}, now.Add(-hour/4)) }
	leftOut := func(name string) { put(&h.leftOut, name, true) }
	role := func(names roleNames) { put(&w.names, "web", names) }
	clockAhead := func(by time.Duration, lastSuccess time.Time) {
		s.Clock, s.LastSuccess, web.RenewAt = &Clock{Offset: -by}, lastSuccess, now.Add(-hour)
	}
	type want struct {
		in        time.Duration
		web, mail Cause // the first cause of each; "" if it is not renewed
	}
	regular := want{10 * hour, causeTime, causeTogether}
	for name, row := range map[string]struct {
		change func()
		want   want
	}{
		"all is well":   {func() {}, regular},
		"overdue":       {func() { web.RenewAt = now.Add(-hour) }, want{0, causeTime, causeTogether}},
		"not installed": {func() { web.RenewAt, web.Leaf = time.Time{}, nil }, want{0, causeTime, causeTogether}},
		"interrupted":   {func() { web.unproven = true }, want{0, causeUnproven, causeTogether}},

		"clock ahead, just renewed": {func() { clockAhead(17*hour, now) }, want{hour, causeTime, causeTogether}},
		"clock ahead, long ago":     {func() { clockAhead(17*hour, now.Add(-2*hour)) }, want{0, causeTime, causeTogether}},
		"clock ahead, really due":   {func() { clockAhead(hour/2, now) }, want{0, causeTime, causeTogether}},

		"the server asks":         {func() { h.renewBy = now.Add(hour) }, want{hour, causeServer, causeServer}},
		"the server asks later":   {func() { h.renewBy = now.Add(20 * hour) }, regular},
		"the record does not ask": {func() { s.RenewBy, s.Failure = now, &Failure{} }, regular},

		"another configuration": {func() { w.configuration = "new" }, want{0, causeConfiguration, causeConfiguration}},
		"of one certificate":    {func() { h.basis["web"] = basis{} }, want{0, causeConfiguration, ""}},
		"another TPM":           {func() { w.ak = "new" }, want{0, causeTPM, causeTPM}},
		"another TPM still":     {func() { h.basis["web"] = basis{Configuration: "c", AK: "old"}; renewed(causeTPM) }, want{hour * 3 / 4, causeTPM, ""}},
		"the TPM is silent":     {func() { w.ak = "" }, regular},
		"no TPM on record":      {func() { h.basis["web"] = basis{Configuration: "c"} }, regular},

		"damaged":              {func() { web.damaged = true }, want{0, causeDamaged, ""}},
		"other CAs":            {func() { web.otherTrust = true }, want{0, causeTrust, ""}},
		"a stale service":      {func() { web.stale = true }, want{0, causeStale, ""}},
		"a stranger":           {func() { web.stranger = true }, want{0, causeStranger, ""}},
		"one more name":        {func() { role(roleNames{DNS: []string{"a.test", "c.test"}}) }, want{0, causeNames, ""}},
		"one more address":     {func() { role(roleNames{IP: []netip.Addr{netip.IPv6Loopback()}}) }, want{0, causeNames, ""}},
		"one name less":        {func() { role(roleNames{DNS: []string{"a.test"}}) }, regular},
		"a role without names": {func() { role(roleNames{DNS: []string{"c.test"}, Missing: "denied"}) }, regular},

		"a stranger, just now":  {func() { web.stranger = true; put(&h.unserved, "web", now) }, want{settleTime, causeStranger, ""}},
		"damaged again":         {func() { web.damaged = true; renewed(causeDamaged) }, want{hour * 3 / 4, causeDamaged, ""}},
		"other CAs still":       {func() { web.otherTrust = true; renewed(causeTrust) }, want{hour * 3 / 4, causeTrust, ""}},
		"stale still":           {func() { web.stale = true; renewed(causeStale) }, want{hour * 3 / 4, causeStale, ""}},
		"a stranger still":      {func() { web.stranger = true; renewed(causeStranger) }, want{hour * 3 / 4, causeStranger, ""}},
		"more names still":      {func() { role(roleNames{DNS: []string{"c.test"}}); renewed(causeNames) }, want{hour * 3 / 4, causeNames, ""}},
		"another cause since":   {func() { web.damaged = true; renewed(causeStranger) }, want{0, causeDamaged, ""}},
		"a cooldown":            {func() { web.damaged, s.HeldUntil = true, now.Add(hour) }, want{hour, causeDamaged, ""}},
		"a reload command":      {func() { web.damaged, web.reloading = true, true }, want{reloadTime, causeDamaged, ""}},
		"which delays no other": {func() { w.configuration, web.reloading = "new", true }, want{0, "", causeConfiguration}},

		"damaged and due":           {func() { web.damaged, web.RenewAt = true, now }, want{0, causeDamaged, ""}},
		"damaged, the other is due": {func() { web.damaged, s.Certificates[1].RenewAt = true, now }, want{0, causeDamaged, causeTime}},
		"a retry is alone":          {func() { web.RenewAt = now; leftOut("web") }, want{0, causeTime, ""}},
		"also for the server":       {func() { h.renewBy = now; leftOut("web") }, want{0, causeServer, ""}},
		"a retry comes along":       {func() { web.damaged = true; leftOut("mail") }, want{0, causeDamaged, causeTogether}},
		"and hides nothing":         {func() { web.unproven = true; leftOut("mail") }, want{0, causeUnproven, causeTogether}},
		"a retry of a removed one":  {func() { h.renewBy = now; leftOut("gone") }, want{0, causeServer, causeServer}},
	} {
		w, s = wanted{configuration: "c", ak: "ak"}, &State{Status: new(Status)}
		for i, name := range []string{"web", "mail"} {
			s.Certificates = append(s.Certificates, Certificate{Certificate: install.Certificate{Name: name},
				RenewAt: now.Add(time.Duration(10+i) * hour), Leaf: &install.Inspected{DNSNames: []string{"a.test", "b.test"}}})
			put(&s.history.basis, name, basis{Configuration: "c", AK: "ak"})
		}
		web, h = &s.Certificates[0], &s.history
		row.change()
		next, first := due(w, s, now), map[string]Cause{}
		for _, r := range slices.Backward(next.Reasons) {
			first[r.Certificate] = r.Cause
		}
		if got := (want{next.At.Sub(now), first["web"], first["mail"]}); got != row.want {
			t.Errorf("%s: %+v, want %+v", name, got, row.want)
		}
	}
}
