// SPDX-License-Identifier: Apache-2.0

package admin

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"funlab.casa/omen/attest/bootpolicy"
	"funlab.casa/omen/internal/operator/openbao"
	"funlab.casa/omen/internal/operator/plan"
	"funlab.casa/omen/internal/signedboot"
	"funlab.casa/omen/internal/testutil/baostub"
)

// promotionInput describes a host whose boot was refused, and the command that promotes it.
type promotionInput struct {
	args      []string
	opts      PromoteOptions
	host      openbao.Host
	verdict   *openbao.BootVerdict
	verdicts  map[string]*openbao.BootVerdict
	baselines []string
}

func (in *promotionInput) fail(checks ...bootpolicy.Check) {
	for _, check := range checks {
		in.verdict.Findings = append(in.verdict.Findings, bootpolicy.Finding{Check: check})
	}
}

func (in *promotionInput) failSigned(checks ...bootpolicy.Check) {
	in.host.SignedBoot = &signedboot.Status{Enforced: true}
	in.verdict.Signed = new(signedboot.Facts)
	in.fail(checks...)
}

func TestPromoteAcceptsOnlyIntendedBoots(t *testing.T) {
	const baseline, signers, pins = "PUT auth/tpm/baseline/fleet/promote", "/signed-boot", "pcr_digests"
	for name, tc := range map[string]struct {
		change         func(*promotionInput)
		want, unwanted string
	}{
		"refused boot":     {func(*promotionInput) {}, baseline, "ttl"},
		"expiry":           {func(in *promotionInput) { in.opts.TTL = time.Hour }, `"ttl":"1h0m0s"`, ""},
		"quarantined host": {func(in *promotionInput) { in.host.State = "quarantined" }, "<nil>", "PUT"},
		"quarantined host is named": {func(in *promotionInput) {
			in.host.State = "quarantined"
			in.args = []string{"web"}
		}, baseline, ""},
		"accepted boot": {func(in *promotionInput) { in.verdict.Accepted = true }, "<nil>", "PUT"},
		"accepted boot that differs": {func(in *promotionInput) {
			in.verdict.Accepted = true
			in.fail(bootpolicy.PCRValues)
		}, baseline, ""},
		"named baseline": {func(in *promotionInput) {
			in.verdict.Accepted = true
			in.host.PCRDigests = []string{"old"}
			in.opts.Baseline = "next"
		}, "baseline/next/promote", pins},
		"another role":      {func(in *promotionInput) { in.opts.Role = "other" }, "<nil>", "PUT"},
		"named role":        {func(in *promotionInput) { in.opts.Role = "omen" }, baseline, ""},
		"several roles":     {func(in *promotionInput) { in.verdicts["other"] = in.verdict }, "several roles", "PUT"},
		"several baselines": {func(in *promotionInput) { in.baselines = []string{"fleet", "next"} }, "several baselines", "PUT"},
		"no baseline for one of two hosts": {func(in *promotionInput) {
			in.args = []string{"web", "db"}
			in.baselines = nil
		}, "has no baseline", "PUT"},
		"nothing was measured": {func(in *promotionInput) { in.verdict.State.Values = []string{strings.Repeat("00", 32)} }, "cannot be accepted", "PUT"},
		"pinned host": {func(in *promotionInput) {
			in.host.PCRDigests = []string{"old"}
			in.fail(signedboot.CheckSigners)
		}, `["old","new"]`, signers},
		"pinned already": {func(in *promotionInput) { in.host.PCRDigests = []string{"new"} }, "<nil>", "PUT"},
		"pin with an expiry": {func(in *promotionInput) {
			in.host.PCRDigests = []string{"old"}
			in.opts.TTL = time.Hour
		}, "cannot expire", "PUT"},
		"new signer":                  {func(in *promotionInput) { in.failSigned(signedboot.CheckSigners, bootpolicy.PCRValues) }, signers, pins},
		"same signers":                {func(in *promotionInput) { in.failSigned() }, "<nil>", "PUT"},
		"same signers and other PCRs": {func(in *promotionInput) { in.failSigned(bootpolicy.PCRValues) }, baseline, signers},
		"signers are not enforced":    {func(in *promotionInput) { in.verdict.Signed = new(signedboot.Facts) }, baseline, signers},
		"outdated record": {func(in *promotionInput) {
			in.failSigned()
			in.args = []string{"web"}
			in.verdict.Accepted = true
			in.verdict.SignedOutdated = true
		}, signers, baseline},
		"unsigned boot": {func(in *promotionInput) {
			in.failSigned(signedboot.CheckSigners)
			in.verdict.Signed.Problem = "Secure Boot is off"
		}, "Secure Boot is off", "PUT"},
		"named host and another role": {func(in *promotionInput) {
			in.args = []string{"web"}
			in.opts.Role = "other"
		}, "boot verdicts", "PUT"},
	} {
		t.Run(name, func(t *testing.T) {
			in := &promotionInput{args: []string{"w*"}, host: openbao.Host{State: openbao.StateActive}, baselines: []string{"fleet"}}
			in.verdict = &openbao.BootVerdict{State: bootpolicy.State{Bank: "sha256", PCRs: []int{0}, PCRDigest: "new"}}
			in.verdicts = map[string]*openbao.BootVerdict{"omen": in.verdict}
			tc.change(in)
			s := baostub.Start(t)
			s.Set("auth/tpm/hosts/detailed", baostub.Listing{"web": in.host})
			s.Set(webPath, in.host)
			s.Set("auth/tpm/host/db", in.host)
			s.Set("auth/tpm/verdict/web", openbao.Fields{"roles": in.verdicts})
			s.Set("auth/tpm/role/omen", openbao.Fields{"baselines": in.baselines})
			p, _ := Promote(s.Client, in.args, in.opts)
			err := p.Execute()
			baostub.CheckText(t, fmt.Sprintf("%s\n%v", s.Written(), err), tc.want, tc.unwanted)
		})
	}
}

func TestPromoteAddsEachBaselineEntryOnce(t *testing.T) {
	s := baostub.Start(t)
	for check, want := range map[bootpolicy.Check]int{bootpolicy.PCRValues: 2, signedboot.CheckSigners: 2, bootpolicy.BootComponents: 1} {
		p := &promotion{Plan: new(plan.Plan), opts: PromoteOptions{Baseline: "fleet"}, inBaseline: map[string]bool{}}
		for _, id := range []string{"first", "second", "first"} {
			p.addToBaseline(s.Client, "web", &openbao.BootVerdict{StateID: id, Findings: []bootpolicy.Finding{{Check: check}}})
		}
		if len(p.Steps) != want {
			t.Errorf("%s: got %d entries, want %d", check, len(p.Steps), want)
		}
	}
}
