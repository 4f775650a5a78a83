// SPDX-License-Identifier: Apache-2.0

package main

import (
	"cmp"
	"fmt"
	"io"
	"slices"
	"strings"
	"time"

	"funlab.casa/omen/internal/operator/health"
	"funlab.casa/omen/internal/util/lists"
	"funlab.casa/omen/internal/util/termcolor"
	"funlab.casa/omen/internal/util/termsafe"
)

// printHost prints the output of "omen host".
func printHost(w io.Writer, o hostOutput, now time.Time) {
	r := rowWriter{w}
	printVerdict(r, o)
	termsafe.Fprintf(w, "\n")
	printHostDetail(r, o, now)
}

// printVerdict prints the most urgent finding with its next step, and then the other findings.
func printVerdict(r rowWriter, o hostOutput) {
	findings := slices.DeleteFunc(slices.Clone(o.Findings), (*health.Finding).IsRepeated)
	slices.SortStableFunc(findings, func(a, b *health.Finding) int { return cmp.Compare(rank(a), rank(b)) })
	advice := adviceList{findings: findings}
	if len(findings) == 0 || findings[0].IsNote() {
		termsafe.Fprintf(r.w, "%s\t%s\n", o.Name, termcolor.Paint(r.w, termcolor.Green, "healthy"))
	} else {
		first := findings[0]
		findings = findings[1:]
		termsafe.Fprintf(r.w, "%s\t%s: %s\n", o.Name, termcolor.Paint(r.w, findingColor(first.Level), first.Label()), first.Message)
		if change := o.StateChange; change != nil && o.IsBlocked() {
			r.writeRow("cause", strings.TrimSuffix(fmt.Sprintf("%s at %s by %s: %s", o.State, termsafe.Time(change.At), change.By, change.Reason), ": "))
		}
		r.writeRow("next step", advice.take(first)...)
	}
	for _, f := range findings {
		r.writeRow(f.Label(), append([]string{f.Message}, advice.take(f)...)...)
	}
}

// rank orders findings by urgency. Among equals, the checks list causes before their symptoms.
func rank(f *health.Finding) int {
	levels := []health.Level{health.Problem, health.Warning, health.NotChecked}
	if f.IsNote() {
		return len(levels)
	}
	return slices.Index(levels, f.Level)
}

// An adviceList hands out each hint and command of a host's findings once.
type adviceList struct {
	findings []*health.Finding
	taken    []string
}

// take returns the lines of advice for f that it has not returned before. If f's hint says when to enable the
// host, Keylime's hint for that replaces it, because that hint also has the diagnosis.
func (a *adviceList) take(f *health.Finding) []string {
	i := slices.IndexFunc(a.findings, func(other *health.Finding) bool { return other.Step == health.StepKeylime && other.EnablesHost })
	if i >= 0 && f.EnablesHost {
		f = a.findings[i]
	}
	lines := lists.Subtract(strings.Split(f.NextStep(), "\n"), "")
	lines = lists.Subtract(lines, a.taken...)
	a.taken = append(a.taken, lines...)
	return lines
}
