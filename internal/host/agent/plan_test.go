// SPDX-License-Identifier: Apache-2.0

package agent

import (
	"net/netip"
	"slices"
	"testing"
	"time"

	"funlab.casa/omen/install"
)

// Each case mutates one aspect of a host on which "web" is due in 10 hours and "mail" in 11 hours.
func TestPlanRenewal(t *testing.T) {
	const hour = time.Hour
	now := time.Date(2026, 8, 22, 12, 0, 0, 0, time.UTC)
	var desired desiredState
	var s *State
	var web *Certificate
	var h *history
	markRenewed := func(cause Cause) { setMapEntry(&h.lastRenewed, Reason{cause, "web"}, now.Add(-hour/4)) }
	markForRetry := func(name string) { setMapEntry(&h.needsRetry, name, true) }
	setRoleNames := func(names roleNames) { setMapEntry(&desired.names, "web", names) }
	clockAhead := func(by time.Duration, lastSuccess time.Time) {
		s.Clock = &Clock{Offset: -by}
		s.LastSuccess = lastSuccess
		web.RenewAt = now.Add(-hour)
	}
	type want struct {
		dueIn     time.Duration
		web, mail Cause // first cause for each certificate; "" if it is not renewed
	}
	regular := want{10 * hour, causeSchedule, causeSharedLogin}
	for name, tc := range map[string]struct {
		mutate func()
		want   want
	}{
		"all is well":   {func() {}, regular},
		"overdue":       {func() { web.RenewAt = now.Add(-hour) }, want{0, causeSchedule, causeSharedLogin}},
		"not installed": {func() { web.RenewAt, web.Leaf = time.Time{}, nil }, want{0, causeSchedule, causeSharedLogin}},
		"interrupted":   {func() { web.interrupted = true }, want{0, causeInterrupted, causeSharedLogin}},

		"clock ahead, just renewed": {func() { clockAhead(17*hour, now) }, want{hour, causeSchedule, causeSharedLogin}},
		"clock ahead, long ago":     {func() { clockAhead(17*hour, now.Add(-2*hour)) }, want{0, causeSchedule, causeSharedLogin}},
		"clock ahead, really due":   {func() { clockAhead(hour/2, now) }, want{0, causeSchedule, causeSharedLogin}},

		"the server asks":         {func() { h.renewBy = now.Add(hour) }, want{hour, causeServerRequest, causeServerRequest}},
		"the server asks later":   {func() { h.renewBy = now.Add(20 * hour) }, regular},
		"the record does not ask": {func() { s.RenewBy, s.Failure = now, &Failure{} }, regular},

		"another configuration":       {func() { desired.configFingerprint = "new" }, want{0, causeConfigChanged, causeConfigChanged}},
		"one certificate is outdated": {func() { h.appliedConfigs["web"] = appliedConfig{} }, want{0, causeConfigChanged, ""}},
		"another TPM":                 {func() { desired.akName = "new" }, want{0, causeTPMChanged, causeTPMChanged}},
		"another TPM still": {func() {
			h.appliedConfigs["web"] = appliedConfig{Configuration: "c", AK: "old"}
			markRenewed(causeTPMChanged)
		}, want{hour * 3 / 4, causeTPMChanged, ""}},
		"the TPM is unavailable": {func() { desired.akName = "" }, regular},
		"no TPM on record":       {func() { h.appliedConfigs["web"] = appliedConfig{Configuration: "c"} }, regular},

		"damaged":              {func() { web.damaged = true }, want{0, causeDamaged, ""}},
		"other CAs":            {func() { web.trustChanged = true }, want{0, causeTrustChanged, ""}},
		"a stale service":      {func() { web.serviceStale = true }, want{0, causeStaleService, ""}},
		"wrong certificate":    {func() { web.wrongCertServed = true }, want{0, causeWrongCertificate, ""}},
		"one more name":        {func() { setRoleNames(roleNames{DNS: []string{"a.test", "c.test"}}) }, want{0, causeNewNames, ""}},
		"one more address":     {func() { setRoleNames(roleNames{IP: []netip.Addr{netip.IPv6Loopback()}}) }, want{0, causeNewNames, ""}},
		"one name less":        {func() { setRoleNames(roleNames{DNS: []string{"a.test"}}) }, regular},
		"a role without names": {func() { setRoleNames(roleNames{DNS: []string{"c.test"}, Missing: "denied"}) }, regular},

		"wrong certificate, just now":  {func() { web.wrongCertServed = true; setMapEntry(&h.probeFailingSince, "web", now) }, want{settleTime, causeWrongCertificate, ""}},
		"damaged again":                {func() { web.damaged = true; markRenewed(causeDamaged) }, want{hour * 3 / 4, causeDamaged, ""}},
		"other CAs still":              {func() { web.trustChanged = true; markRenewed(causeTrustChanged) }, want{hour * 3 / 4, causeTrustChanged, ""}},
		"stale still":                  {func() { web.serviceStale = true; markRenewed(causeStaleService) }, want{hour * 3 / 4, causeStaleService, ""}},
		"wrong certificate still":      {func() { web.wrongCertServed = true; markRenewed(causeWrongCertificate) }, want{hour * 3 / 4, causeWrongCertificate, ""}},
		"more names still":             {func() { setRoleNames(roleNames{DNS: []string{"c.test"}}); markRenewed(causeNewNames) }, want{hour * 3 / 4, causeNewNames, ""}},
		"another cause since":          {func() { web.damaged = true; markRenewed(causeWrongCertificate) }, want{0, causeDamaged, ""}},
		"a cooldown":                   {func() { web.damaged, s.CooldownUntil = true, now.Add(hour) }, want{hour, causeDamaged, ""}},
		"a reload command":             {func() { web.damaged, web.reloading = true, true }, want{reloadRecheckInterval, causeDamaged, ""}},
		"a reload delays no other set": {func() { desired.configFingerprint, web.reloading = "new", true }, want{0, "", causeConfigChanged}},

		"damaged and due":                   {func() { web.damaged, web.RenewAt = true, now }, want{0, causeDamaged, ""}},
		"damaged, the other is due":         {func() { web.damaged, s.Certificates[1].RenewAt = true, now }, want{0, causeDamaged, causeSchedule}},
		"a retry renews no other set":       {func() { web.RenewAt = now; markForRetry("web") }, want{0, causeSchedule, ""}},
		"a retry for the server's deadline": {func() { h.renewBy = now; markForRetry("web") }, want{0, causeServerRequest, ""}},
		"a retry comes along":               {func() { web.damaged = true; markForRetry("mail") }, want{0, causeDamaged, causeSharedLogin}},
		"a retry hides no other cause":      {func() { web.interrupted = true; markForRetry("mail") }, want{0, causeInterrupted, causeSharedLogin}},
		"a retry of a removed one":          {func() { h.renewBy = now; markForRetry("gone") }, want{0, causeServerRequest, causeServerRequest}},
	} {
		desired = desiredState{configFingerprint: "c", akName: "ak"}
		s = &State{Status: new(Status)}
		for i, name := range []string{"web", "mail"} {
			s.Certificates = append(s.Certificates, Certificate{Name: name,
				RenewAt: now.Add(time.Duration(10+i) * hour), Leaf: &install.Inspected{DNSNames: []string{"a.test", "b.test"}}})
			setMapEntry(&s.history.appliedConfigs, name, appliedConfig{Configuration: "c", AK: "ak"})
		}
		web = &s.Certificates[0]
		h = &s.history
		tc.mutate()
		next := planRenewal(desired, s, now)
		first := map[string]Cause{}
		for _, r := range slices.Backward(next.Reasons) {
			first[r.Certificate] = r.Cause
		}
		if got := (want{next.At.Sub(now), first["web"], first["mail"]}); got != tc.want {
			t.Errorf("%s: %+v, want %+v", name, got, tc.want)
		}
	}
}
