// SPDX-License-Identifier: Apache-2.0

package main

import (
	"fmt"
	"io"
	"slices"
	"time"

	"funlab.casa/omen/attest/bootpolicy"
	hostreport "funlab.casa/omen/attest/report"
	"funlab.casa/omen/internal/operator/planner"
	"funlab.casa/omen/internal/operator/snapshot"
	"funlab.casa/omen/internal/shared/observed"
	"funlab.casa/omen/internal/util/lists"
	"funlab.casa/omen/internal/util/termcolor"
	"funlab.casa/omen/internal/util/termsafe"
)

// printHostSummaries prints "omen hosts" for a terminal: a narrow table, and below it what needs attention.
func printHostSummaries(w io.Writer, hosts []*snapshot.Host, now time.Time) {
	hasKeylime := slices.ContainsFunc(hosts, func(h *snapshot.Host) bool { return h.Keylime != nil })
	heading := "NAME\tSTATE\tLAST SEEN\tEXPIRES\tCERTIFICATES"
	if hasKeylime {
		heading += "\tKEYLIME"
	}
	termsafe.Fprintf(w, "%s\n", termsafe.Text(heading))
	for _, h := range hosts {
		termsafe.Fprintf(w, "%s\t%s\t%s\t%s\t%s", h.Name, paintState(w, h), formatLastLogin(h, now), summarizeExpiry(h, now), summarizeCertificates(h, now))
		if hasKeylime {
			termsafe.Fprintf(w, "\t%s", keylimeState(h))
		}
		termsafe.Fprintf(w, "\n")
	}
	separator := "\n"
	for _, h := range hosts {
		label := termcolor.Paint(w, termcolor.Yellow, h.Name)
		for _, line := range attentionLines(h, now) {
			termsafe.Fprintf(w, "%s%s\t%s\n", termsafe.Text(separator), label, line)
			label = ""
			separator = ""
		}
	}
}

// summarizeExpiry returns the time until the host's first certificate expires.
func summarizeExpiry(h *snapshot.Host, now time.Time) string {
	switch c := h.FirstToExpire(); {
	case c == nil || !c.MayBeValid():
		return "-"
	case c.NotAfter.IsZero():
		return "unknown"
	case c.NotAfter.Before(now):
		return "expired"
	default:
		return "in " + formatShortDuration(c.NotAfter.Sub(now))
	}
}

// summarizeCertificates says "in use" only if a service presents a certificate, and no certificate needs attention.
func summarizeCertificates(h *snapshot.Host, now time.Time) string {
	has := func(condition func(*snapshot.Certificate) bool) bool {
		return slices.ContainsFunc(h.Certificates, condition)
	}
	switch {
	case len(h.Certificates) == 0:
		return "-"
	case has(func(c *snapshot.Certificate) bool { return needsAttention(c, now) }):
		return "see below"
	case has(func(c *snapshot.Certificate) bool { return c.State == "" }):
		return "issued"
	case has(func(c *snapshot.Certificate) bool { return c.Observed == observed.InUse }):
		return "in use"
	}
	return "installed"
}

func needsAttention(c *snapshot.Certificate, now time.Time) bool {
	isExpired := !c.NotAfter.IsZero() && c.NotAfter.Before(now)
	isUnused := c.State == hostreport.NotServed || c.Observed.IsFault() || c.Observed == observed.Stopped
	return !c.MayBeValid() || isExpired || isUnused || c.Unrecorded || c.Revoked || c.UninstalledSerial != ""
}

// bootNeedsAttention ignores a host that only lacks Secure Boot, because every fleet monitors that.
func bootNeedsAttention(h *snapshot.Host) bool {
	switch {
	case h.IsBootRefused():
		return true
	case h.SignedBoot != nil && !h.SignedBoot.Enforced:
		return true
	}
	return len(lists.Subtract(h.WouldRefuse, string(bootpolicy.SecureBoot))) > 0
}

// attentionLines describes what the columns of the narrow table leave out, unless it is as expected.
func attentionLines(h *snapshot.Host, now time.Time) (lines []string) {
	if h.IsRestricted() {
		lines = append(lines, "restricted: "+h.Keylime.Restriction)
	}
	if refusal := h.LastRefusal; refusal != nil {
		lines = append(lines, fmt.Sprintf("login refused %s: %s", formatAgo(refusal.At, now), refusal.Rule))
	}
	if bootNeedsAttention(h) {
		lines = append(lines, "boot: "+formatBootVerdict(h))
	}
	for _, c := range h.Certificates {
		if needsAttention(c, now) {
			lines = append(lines, c.Name+" "+formatExpiry(c, now)+formatCertificateState(c))
		}
	}
	if order, known := planner.CompareVersions(formatAgentVersion(h), version); known && order < 0 {
		lines = append(lines, "omen-agent "+formatAgentVersion(h)+" is older than omen")
	}
	return lines
}
