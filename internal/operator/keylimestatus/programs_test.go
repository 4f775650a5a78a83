// SPDX-License-Identifier: Apache-2.0

package keylimestatus

import (
	"fmt"
	"strings"
	"testing"

	"funlab.casa/omen/internal/shared/keylimestate"
	"funlab.casa/omen/internal/shared/report"
)

var ownPolicy = keylimestate.HostPolicyPrefix + strings.Repeat("a", 64)

// explain returns the state of an attested host with attest_programs, whose list has the given answer.
func explain(answer keylimestate.Programs, change func(*keylimestate.Record, *report.Report)) *Attestation {
	answer.List = "list"
	record := keylimestate.Record{
		Settings: &keylimestate.Settings{Programs: true}, Binding: &keylimestate.Binding{Managed: true}, ListDigest: "list", Programs: &answer,
		Status: keylimestate.Status{State: keylimestate.Attested, Checks: keylimestate.ChecksIdentity},
	}
	reported := &report.Report{PackageManager: report.Apt, Programs: report.ProgramsMeasured}
	if change != nil {
		change(&record, reported)
	}
	index := NewAttestations(&keylimestate.Fleet{Poll: new(keylimestate.Poll), Hosts: []keylimestate.Host{{Name: "web", Active: true, Record: record}}})
	a := index.ForHost("web", true)
	index.ExplainPrograms(a, "web", reported)
	return a
}

func withPolicy(name string) func(*keylimestate.Record, *report.Report) {
	return func(r *keylimestate.Record, _ *report.Report) {
		r.Status.Policy = name
		r.Status.Checks = keylimestate.ChecksPrograms
		r.Status.IMAPCR = keylimestate.IMAPCRRequired
	}
}

func TestProgramsNameTheNextStep(t *testing.T) {
	type (
		answer = keylimestate.Programs
		change = func(*keylimestate.Record, *report.Report)
	)
	reports := func(state report.ProgramsState) change {
		return func(_ *keylimestate.Record, r *report.Report) { r.Programs = state }
	}
	withoutList := func(state report.ProgramsState) change {
		return func(record *keylimestate.Record, r *report.Report) {
			record.ListDigest = ""
			record.Programs = nil
			r.Programs = state
		}
	}
	downgraded := func(record *keylimestate.Record, r *report.Report) {
		withPolicy(ownPolicy)(record, r)
		*r = report.Report{}
	}
	resolving := answer{Stage: keylimestate.StageResolving}
	unlisted := answer{Stage: keylimestate.StageUnlisted, Paths: []string{"/etc/cron.weekly/x", "/opt/a\nb"}, PathCount: 5}
	unresolved := answer{Stage: keylimestate.StageUnresolved, RefusedCount: 1, Refused: []keylimestate.Refusal{
		{Name: "curl", Version: "8", Reason: keylimestate.RefusedUnknown},
	}}
	for _, c := range []struct {
		answer  answer
		change  change
		want    string
		waiting bool
	}{
		{answer{}, withoutList(""), "omen-agent report", true},
		{answer{}, withoutList(report.ProgramsMeasured), "has not sent its package list", true},
		{answer{}, withoutList(report.ProgramsReboot), "purge those that it no longer needs, and then reboot it", false},
		{resolving, nil, "programs are not checked: the tenant's host is downloading", true},
		{resolving, withPolicy("base"), "still checked against the host's earlier policy", true},
		{resolving, reports(report.ProgramsNoIMA), "has no IMA log", false},
		{resolving, reports(report.ProgramsRefused), "Sign the IMA policy", false},
		{resolving, reports(report.ProgramsSitePolicyIdle), "own IMA policy measures no programs", false},
		{resolving, reports(report.ProgramsFailed), "omen-agent status", false},
		{resolving, func(_ *keylimestate.Record, r *report.Report) { *r = report.Report{} }, "too old", false},
		{resolving, func(_ *keylimestate.Record, r *report.Report) { r.PackageManager = report.NoApt }, "does not use apt", false},
		{answer{Stage: keylimestate.StageReboot}, reports(""), "needs a reboot", false},
		{answer{Stage: keylimestate.StageReboot}, nil, "since the reboot", true},
		{answer{Stage: keylimestate.StageSHA1}, nil, "ima_hash=sha256", false},
		{unresolved, reports(report.ProgramsReboot), "1 package (curl 8 is in no signed package source", false},
		{unlisted, nil, `5 files of the host ("/etc/cron.weekly/x", "/opt/a\nb", and 3 more)`, false},
		{answer{Stage: keylimestate.StageUnlisted, Paths: []string{"/usr/bin/keylime_agent"}, PathCount: 1}, nil, "omen-setup keylime-agent", false},
		{answer{Stage: keylimestate.StageUnresolved, Refused: []keylimestate.Refusal{{Name: "omen-agent"}}, RefusedCount: 1}, nil, "omen apply --package", false},
		{unresolved, nil, "Purge the packages that it no longer needs, and only then reboot it", false},
		{unresolved, func(r *keylimestate.Record, _ *report.Report) { r.Settings.Policy = "web" }, "omen runtime-policy add web FILE.deb", false},
		{unlisted, func(r *keylimestate.Record, _ *report.Report) { r.ListDigest = "newer" }, "is downloading", true},
		{answer{Stage: keylimestate.StageBlocked, Detail: "the additions are signed"}, nil, "not checked: the additions are signed", false},
		{answer{Stage: keylimestate.StageBlocked, Detail: "x", Assigned: true}, withPolicy(ownPolicy), "does not follow its packages: x", false},
		{answer{Stage: keylimestate.StageChecked, Detail: "x"}, withPolicy(ownPolicy), "does not follow its packages: x", false},
		{answer{Stage: keylimestate.StageChecked, Detail: "x", Refused: unresolved.Refused}, withPolicy(ownPolicy), "add omen-local FILE.deb", false},
		{answer{Stage: keylimestate.StageChecked}, downgraded, "does not follow its packages: the host's omen-agent is too old", false},
		{answer{Stage: keylimestate.StageChecked}, nil, "does not apply the host's own policy", true},
	} {
		p := explain(c.answer, c.change).Programs
		if got := fmt.Sprint(p.Detail, " ", p.Hint, " ", p.Command); !strings.Contains(got, c.want) || p.Waiting != c.waiting {
			t.Errorf("want %q and waiting=%t, got %+v", c.want, c.waiting, p)
		}
	}
}

// A download is a part of every update, and apt's cache may hold refused packages that no one installs.
func TestCheckedHostHasNoProblem(t *testing.T) {
	a := explain(keylimestate.Programs{Stage: keylimestate.StageChecked, RefusedCount: 1, Detail: "any text", Downloads: keylimestate.DownloadsRunning}, withPolicy(ownPolicy))
	if a.Programs.Detail != "" || a.ProgramChecks() != ProgramsChecked || a.String() != "attested by Keylime (programs checked)" {
		t.Errorf("got %s with %+v", a, a.Programs)
	}
}

func TestHostWithCaveatIsNotShownAsChecked(t *testing.T) {
	type change = func(*keylimestate.Record, *report.Report)
	gap := func(kind report.IMAGapKind, rule string) change {
		return func(_ *keylimestate.Record, r *report.Report) {
			r.Programs = report.ProgramsSitePolicy
			r.IMAGap = report.IMAGap{Kind: kind, Rule: rule, File: "/etc/ima/ima-policy"}
		}
	}
	exclusion := func(pattern, prefix string) change {
		return func(r *keylimestate.Record, _ *report.Report) {
			r.Programs.PublicExclusion = keylimestate.PublicExclusion{Pattern: pattern, Prefix: prefix}
		}
	}
	for _, c := range []struct {
		change change
		want   ProgramChecks
		text   string
	}{
		{gap(report.GapNone, ""), ProgramsChecked, "[]"},
		{gap(report.GapOverlay, "dont_measure fsname=overlay"), ProgramsChecked, `in containers and other overlays are not checked`},
		{gap(report.GapTmpfs, "dont_measure fsname=tmpfs"), ProgramsNotChecked, `the rule "dont_measure fsname=tmpfs" in "/etc/ima/ima-policy"`},
		{gap(report.GapTmpfs, ""), ProgramsNotChecked, "no rule of the host's own IMA policy"},
		{gap(report.GapUnknown, ""), ProgramsUnknown, "cannot find the rules"},
		{gap("", ""), ProgramsUnknown, "too old"},
		{func(r *keylimestate.Record, _ *report.Report) { r.Programs.UserJobs = []string{"/home/a\nb"} }, ProgramsChecked, `no addition has ("/home/a\nb")`},
		{exclusion(".*", "/tmp/"), ProgramsNotChecked, `the policy "omen-local" has the exclusion ".*"`},
		{exclusion("(?!/usr)", ""), ProgramsUnknown, "cannot evaluate"},
		{func(r *keylimestate.Record, _ *report.Report) { r.Status.IMA = keylimestate.IMAUnreadable }, ProgramsUnknown, "[]"},
	} {
		a := explain(keylimestate.Programs{Stage: keylimestate.StageChecked}, func(record *keylimestate.Record, r *report.Report) {
			withPolicy(ownPolicy)(record, r)
			c.change(record, r)
		})
		isShownAsChecked := strings.Contains(a.String(), "programs checked")
		if a.ProgramChecks() != c.want || isShownAsChecked != (c.want == ProgramsChecked) || !strings.Contains(fmt.Sprint(a.Programs.Caveats), c.text) {
			t.Errorf("want %s and %q, got %s, %s and %+v", c.want, c.text, a.ProgramChecks(), a, a.Programs)
		}
	}
}

func TestViolationHintNamesAdditions(t *testing.T) {
	a := explain(keylimestate.Programs{Stage: keylimestate.StageChecked}, func(r *keylimestate.Record, _ *report.Report) {
		r.Status = keylimestate.Status{State: keylimestate.Failing, Violation: true, Reason: "ima.validation.ima-ng.not_in_allowlist", Policy: ownPolicy}
	})
	if a.Command != "omen runtime-policy check omen-local web" || a.ProgramChecks() != ProgramsNotChecked {
		t.Errorf("got %+v", a)
	}
}

func TestViolationNamesItsFilesAndHintDoesNotAllowThem(t *testing.T) {
	const reason = "ima.validation.ima-ng.not_in_allowlist"
	files := keylimestate.NewViolatingFiles([]string{"/tmp/miner", "/a\n\x1b\u0430", "/c", "/d"})
	for _, status := range []keylimestate.Status{
		{State: keylimestate.Failing, Violation: true, Reason: reason, Policy: ownPolicy},
		{State: keylimestate.GivenUp, Policy: ownPolicy}, // after a restore of the verifier's database
	} {
		a := explain(keylimestate.Programs{Stage: keylimestate.StageChecked}, func(r *keylimestate.Record, _ *report.Report) {
			r.Status = status
			r.Violation = &keylimestate.Violation{Reason: reason, Files: files}
		})
		advice := a.Hint + a.Command
		if !strings.Contains(a.Detail, `the host claims to have run "/tmp/miner", "/a\n\x1b\u0430", "/c" and 1 more`) || a.ViolatingFiles != files {
			t.Errorf("%s: got %q", status.State, a.Detail)
		}
		if strings.Contains(advice, "runtime-policy add") || strings.Contains(advice, "miner") {
			t.Errorf("%s: the advice is %q", status.State, advice)
		}
	}
}
