// SPDX-License-Identifier: Apache-2.0

package admin

import (
	"cmp"
	"fmt"
	"time"

	"funlab.casa/omen/attest/report"
)

const day = 24 * time.Hour

// Problems returns what needs a person on a host, after [Certify]. What no record tells is no problem.
func (h *Host) Problems(now time.Time, short func(time.Duration) string) (problems []string) {
	add := func(is bool, format string, args ...any) {
		if is {
			problems = append(problems, fmt.Sprintf(format, args...))
		}
	}
	if h.Blocked() { // all else follows from that
		return []string{h.State}
	}
	if h.LastRefusal != nil {
		add(true, "refused %s ago: %s", short(now.Sub(h.LastRefusal.At)), h.LastRefusal.Rule)
	}
	if !h.Seen() {
		add(now.Sub(h.Enrolled) > day, "has not logged in since it was enrolled %s ago", short(now.Sub(h.Enrolled)))
		return problems
	}
	add(!h.LastSeen.IsZero() && now.Sub(h.LastSeen) > h.shortestLife()*2/3+day, "not seen for %s", short(now.Sub(h.LastSeen)))
	add(h.reportsWithoutRoles(), "reports certificates, but has no PKI role that this token can see")
	_, failing := h.Reported().Alarm("renewal")
	for _, c := range h.Certificates {
		left := c.Ends.Sub(now)
		add(!c.Live(), "%s has no valid certificate", c.Name)
		add(!c.Ends.IsZero() && left <= 0, "%s expired %s ago", c.Name, short(-left))
		add(left > 0 && left <= c.role.Lifetime()/10, "%s ends in %s", c.Name, short(left))
		add(c.Live() && c.State == report.NotServed, "%s is not served", c.Name)
		add(failing && c.NotInstalled != "", "%s was issued, not installed", c.Name)
	}
	for _, a := range cmp.Or(h.Reported(), new(report.Report)).Alarms {
		add(a.Level != "info", "%s: alarm %s for %s", a.Level, a.Kind, short(now.Sub(a.Since)))
	}
	return problems
}

// reportsWithoutRoles reports whether a host that has joined reports certificates although none of
// its PKI roles was found. A host that was set up by hand may use roles with other names.
func (h *Host) reportsWithoutRoles() bool {
	r := h.Reported()
	return len(h.Certificates) == 0 && r != nil && r.Document != "" && len(r.Certificates) > 0
}

// shortestLife returns the shortest lifetime of the host's certificates, a day if no role has one.
func (h *Host) shortestLife() (shortest time.Duration) {
	for _, c := range h.Certificates {
		if life := c.role.Lifetime(); life > 0 && (shortest == 0 || life < shortest) {
			shortest = life
		}
	}
	return cmp.Or(shortest, day)
}
