// SPDX-License-Identifier: Apache-2.0

package planner

import (
	"slices"
	"strings"
	"testing"

	"funlab.casa/omen/attest/bootpolicy"
	"funlab.casa/omen/internal/operator/fleet"
	"funlab.casa/omen/internal/operator/openbao"
	"funlab.casa/omen/internal/signedboot"
)

func TestPlanBootKeepsOldPolicyUntilNewOneApplies(t *testing.T) {
	const (
		accept    = "bao write a/signed-boot accept=id"
		pin       = "bao write a pcr_digests=new"
		unpin     = "bao write a pcr_digests="
		unsign    = "bao delete a/signed-boot"
		configure = "bao write a/signed-boot options= signers="
	)
	pinned := openbao.Host{PCRDigests: []string{"old"}}
	observing := openbao.Host{PCRDigests: []string{"old"}, SignedBoot: new(signedboot.Status)}
	signedWith := func(s signedboot.Settings) openbao.Host {
		return openbao.Host{SignedBoot: &signedboot.Status{Settings: s, Enforced: true}}
	}
	signed := signedWith(signedboot.Settings{})
	type verdict = *openbao.BootVerdict
	boot := func(change func(verdict)) verdict {
		v := &openbao.BootVerdict{Accepted: true, Signed: new(signedboot.Facts), SignedID: "id"}
		v.State = bootpolicy.State{Bank: "sha256", PCRs: []int{0}, PCRDigest: "new"}
		change(v)
		return v
	}
	good := boot(func(verdict) {})
	newSigner := boot(func(v verdict) { v.Findings = []bootpolicy.Finding{{Check: signedboot.CheckSigners}} })
	for name, tc := range map[string]struct {
		mode     fleet.BootMode
		record   openbao.Host
		lastBoot verdict
		want     []string
	}{
		"unset":                      {mode: fleet.BootUnset, record: observing, lastBoot: good},
		"monitor":                    {mode: fleet.BootWatch, record: observing, lastBoot: good, want: []string{unpin, unsign}},
		"monitored already":          {mode: fleet.BootWatch, record: openbao.Host{}, lastBoot: good},
		"pin":                        {mode: fleet.BootEnforce, record: signed, lastBoot: good, want: []string{pin, unsign}},
		"pinned already":             {mode: fleet.BootEnforce, record: pinned, lastBoot: good},
		"pin without a login":        {mode: fleet.BootEnforce, record: signed},
		"pin of an unmeasured boot":  {mode: fleet.BootEnforce, record: signed, lastBoot: boot(func(v verdict) { v.State.Values = []string{strings.Repeat("00", 32)} })},
		"pin of a refused signer":    {mode: fleet.BootEnforce, record: signed, lastBoot: newSigner},
		"pin of an unchecked signer": {mode: fleet.BootEnforce, record: openbao.Host{}, lastBoot: newSigner, want: []string{pin}},
		"signed":                     {mode: fleet.BootSigned, record: observing, lastBoot: good, want: []string{accept, unpin}},
		"signed already":             {mode: fleet.BootSigned, record: signed, lastBoot: good},
		"signed without settings":    {mode: fleet.BootSigned, record: pinned, lastBoot: good, want: []string{configure}},
		"signer is withdrawn":        {mode: fleet.BootSigned, record: signedWith(signedboot.Settings{Signers: []string{"x"}}), lastBoot: good, want: []string{configure}},
		"option is withdrawn":        {mode: fleet.BootSigned, record: signedWith(signedboot.Settings{Options: []string{"x"}}), lastBoot: good, want: []string{configure}},
		"signed without a login":     {mode: fleet.BootSigned, record: observing},
		"signers are unknown":        {mode: fleet.BootSigned, record: observing, lastBoot: boot(func(v verdict) { v.Signed = nil })},
		"signers are unreadable":     {mode: fleet.BootSigned, record: observing, lastBoot: boot(func(v verdict) { v.Signed = &signedboot.Facts{Unreadable: true, Problem: "no log"} })},
		"unsigned boot":              {mode: fleet.BootSigned, record: observing, lastBoot: boot(func(v verdict) { v.Signed.Problem = "unsigned" })},
		"refused boot":               {mode: fleet.BootSigned, record: observing, lastBoot: boot(func(v verdict) { v.Accepted = false })},
	} {
		var got []string
		for _, change := range PlanBoot("a", &fleet.Host{Boot: tc.mode}, tc.record, tc.lastBoot).Changes {
			got = append(got, change.String())
		}
		if !slices.Equal(got, tc.want) {
			t.Errorf("%s: got %q, want %q", name, got, tc.want)
		}
	}
}
