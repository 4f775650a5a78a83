// SPDX-License-Identifier: Apache-2.0

package main

import (
	"io"
	"slices"
	"strconv"
	"strings"

	"funlab.casa/omen/internal/operator/condition"
	"funlab.casa/omen/internal/operator/fleet"
	"funlab.casa/omen/internal/operator/health"
	"funlab.casa/omen/internal/operator/openbao"
	"funlab.casa/omen/internal/operator/planner"
	"funlab.casa/omen/internal/operator/rollout"
	"funlab.casa/omen/internal/operator/snapshot"
	"funlab.casa/omen/internal/util/lists"
	"funlab.casa/omen/internal/util/termcolor"
	"funlab.casa/omen/internal/util/termsafe"
)

// assessHosts returns what "omen status" finds about hosts whose certificates are loaded, without the checks
// that could not run. A failure only prints a warning.
func (s *session) assessHosts(bao *openbao.Client, hosts []*snapshot.Host, file *fleet.Fleet) []*health.Finding {
	if len(hosts) == 0 {
		return nil
	}
	child := bao.Child()
	state := snapshot.ForHosts(child, hosts, file)
	if err := child.Err(); err != nil {
		termsafe.Fprintf(s.stderr, "omen: cannot check the hosts' health: %s\n", err)
		return nil
	}
	return lists.Filter(health.Assess(state, file).Findings, func(f *health.Finding) bool {
		if f.Step == health.StepJob { // a host's backup does not depend on the change
			return false
		}
		if f.Level == health.NotChecked {
			return f.Host != "" && f.IsNote()
		}
		return f.Host != "" || len(f.Affects) > 0
	})
}

// findingsAfterApply returns the findings that neither a host's error nor its drift has shown.
func (s *session) findingsAfterApply(bao *openbao.Client, file *fleet.Fleet, diff *planner.Diff, results []*rollout.Result) []*health.Finding {
	hasError := map[string]bool{}
	for _, r := range results {
		hasError[r.Host] = r.Err != nil || r.HeldBack
	}
	drifts := map[string][]condition.ID{}
	for _, drift := range diff.Drifts {
		drifts[drift.Host] = append(drifts[drift.Host], drift.Condition)
	}
	var hosts []*snapshot.Host
	for _, record := range diff.Suspect {
		if !hasError[record.Name] {
			hosts = append(hosts, &snapshot.Host{Host: record})
		}
	}
	if len(hosts) == 0 {
		return nil
	}
	snapshot.LoadCertificates(bao, hosts)
	return lists.Filter(s.assessHosts(bao, hosts, file), func(f *health.Finding) bool { return addsToDrifts(f, drifts[f.Host]) })
}

// addsToDrifts reports whether a finding says more than its host's drifts, whose conditions are given. The
// warnings of a host with a drift mostly restate its differences from the file.
func addsToDrifts(f *health.Finding, drifts []condition.ID) bool {
	switch {
	case len(drifts) == 0, f.IsAlarm():
		return true
	case f.Condition.Code != "" && slices.Contains(drifts, f.Condition):
		return false
	}
	return f.Level == health.Problem
}

// A sharedFinding is a finding with all hosts that have an equal one.
type sharedFinding struct {
	*health.Finding
	hosts []string
}

// groupFindings merges equal findings, and omits those that repeat another.
func groupFindings(findings []*health.Finding) (groups []*sharedFinding) {
	type key struct {
		level                  health.Level
		message, hint, command string
	}
	byKey := map[key]*sharedFinding{}
	for _, f := range findings {
		if f.IsRepeated() {
			continue
		}
		k := key{f.Level, f.Message, f.Hint, f.ForHosts().Command}
		if byKey[k] == nil {
			byKey[k] = &sharedFinding{Finding: f}
			groups = append(groups, byKey[k])
		}
		byKey[k].hosts = append(byKey[k].hosts, f.Host)
	}
	for _, g := range groups {
		g.hosts = slices.Compact(g.hosts)
	}
	return groups
}

// printHealthFindings prints each distinct finding once, with all affected hosts. It omits the notes.
func printHealthFindings(w io.Writer, findings []*health.Finding) {
	for _, g := range groupFindings(findings) {
		if !g.IsNote() {
			printFinding(w, g.Finding, g.hosts)
		}
	}
}

func printNotes(w io.Writer, findings []*health.Finding) {
	for _, g := range groupFindings(lists.Filter(findings, (*health.Finding).IsNote)) {
		text := strings.Join(lists.Subtract([]string{g.Message, g.Hint, g.LabeledCommand()}, ""), " ")
		if g.Host != "" {
			text = abbreviateList(g.hosts) + ": " + text
		}
		termsafe.Fprintf(w, "note: %s\n", text)
	}
}

func findingColor(level health.Level) termcolor.Color {
	if level == health.Problem {
		return termcolor.Red
	}
	return termcolor.Yellow
}

func printFinding(w io.Writer, f *health.Finding, hosts []string) {
	subject := f.Host
	switch {
	case f.Step == health.StepJob && f.Host == "":
		subject = "this machine"
	case f.Host == "":
		subject = "OpenBao"
	case len(hosts) > 1:
		subject = strconv.Itoa(len(hosts)) + " hosts"
	}
	termsafe.Fprintf(w, "%s\t%s\t%s\n", subject, termcolor.Paint(w, findingColor(f.Level), f.Label()), f.Message)
	if len(hosts) > 1 {
		termsafe.Fprintf(w, "\t\tHosts: %s\n", abbreviateList(hosts))
	}
	if f.Hint != "" {
		termsafe.Fprintf(w, "\t\t%s\n", termsafe.Lines(f.Hint, "\t\t"))
	}
	if f.Command != "" {
		termsafe.Fprintf(w, "\t\t%s\n", f.ForHosts(hosts...).LabeledCommand())
	}
}
