// SPDX-License-Identifier: Apache-2.0

package main

import (
	"cmp"
	"io"
	"slices"
	"strings"
	"time"

	"funlab.casa/omen/attest/bootpolicy"
	"funlab.casa/omen/internal/operator/health"
	"funlab.casa/omen/internal/operator/planner"
	"funlab.casa/omen/internal/operator/snapshot"
	"funlab.casa/omen/internal/shared/observed"
	"funlab.casa/omen/internal/util/lists"
	"funlab.casa/omen/internal/util/termcolor"
	"funlab.casa/omen/internal/util/termsafe"
)

// printHostSummaries prints "omen hosts" for a terminal: a narrow table, and below it what needs attention.
func printHostSummaries(w io.Writer, hosts []*snapshot.Host, findings []*health.Finding, now time.Time) {
	hasFinding := map[string]bool{}
	for _, f := range findings {
		hasFinding[f.Host] = true
	}
	hasKeylime := slices.ContainsFunc(hosts, func(h *snapshot.Host) bool { return h.Keylime != nil })
	heading := "NAME\tSTATE\tLAST SEEN\tEXPIRES\tCERTIFICATES"
	if hasKeylime {
		heading += "\tKEYLIME\tPROGRAMS"
	}
	termsafe.Fprintf(w, "%s\n", termsafe.Text(heading))
	for _, h := range hosts {
		termsafe.Fprintf(w, "%s\t%s\t%s\t%s\t%s", h.Name, paintState(w, h), formatLastLogin(h, now), summarizeExpiry(h, now), summarizeCertificates(h, hasFinding[h.Name]))
		if hasKeylime {
			state, _, _ := strings.Cut(keylimeState(h), " (") // the next column says what is checked
			termsafe.Fprintf(w, "\t%s\t%s", state, formatProgramChecks(h))
		}
		termsafe.Fprintf(w, "\n")
	}
	separator := "\n"
	if len(findings) > 0 {
		termsafe.Fprintf(w, "\n")
		printMessages(w, findings)
		separator = ""
	}
	for _, h := range hosts {
		label := termcolor.Paint(w, termcolor.Yellow, h.Name)
		for _, line := range attentionLines(h) {
			termsafe.Fprintf(w, "%s%s\t%s\n", termsafe.Text(separator), label, line)
			label = ""
			separator = ""
		}
	}
}

// printMessages prints findings without their advice.
func printMessages(w io.Writer, findings []*health.Finding) {
	for _, g := range groupFindings(findings) {
		subject, suffix := cmp.Or(g.Host, "OpenBao"), ""
		if len(g.hosts) > 1 {
			subject, suffix = termsafe.Count(len(g.hosts), "host"), " Hosts: "+abbreviateList(g.hosts)
		}
		termsafe.Fprintf(w, "%s\t%s\n", termcolor.Paint(w, termcolor.Yellow, subject), g.Message+suffix)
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

// summarizeCertificates says "in use" only if a service presents a certificate, and the host has no finding.
func summarizeCertificates(h *snapshot.Host, hasFinding bool) string {
	has := func(condition func(*snapshot.Certificate) bool) bool {
		return slices.ContainsFunc(h.Certificates, condition)
	}
	switch {
	case len(h.Certificates) == 0:
		return "-"
	case hasFinding:
		return "see below"
	case has(func(c *snapshot.Certificate) bool { return c.State == "" }):
		return "issued"
	case has(func(c *snapshot.Certificate) bool { return c.Observed == observed.InUse }):
		return "in use"
	}
	return "installed"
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
func attentionLines(h *snapshot.Host) (lines []string) {
	if bootNeedsAttention(h) {
		lines = append(lines, "boot: "+formatBootVerdict(h))
	}
	if order, known := planner.CompareVersions(formatAgentVersion(h), version); known && order < 0 {
		lines = append(lines, "omen-agent "+formatAgentVersion(h)+" is older than omen")
	}
	return lines
}
