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
		"unset":                      {fleet.BootUnset, observing, good, nil},
		"monitor":                    {fleet.BootWatch, observing, good, []string{unpin, unsign}},
		"monitored already":          {fleet.BootWatch, openbao.Host{}, good, nil},
		"pin":                        {fleet.BootEnforce, signed, good, []string{pin, unsign}},
		"pinned already":             {fleet.BootEnforce, pinned, good, nil},
		"pin without a login":        {fleet.BootEnforce, signed, nil, nil},
		"pin of an unmeasured boot":  {fleet.BootEnforce, signed, boot(func(v verdict) { v.State.Values = []string{strings.Repeat("00", 32)} }), nil},
		"pin of a refused signer":    {fleet.BootEnforce, signed, newSigner, nil},
		"pin of an unchecked signer": {fleet.BootEnforce, openbao.Host{}, newSigner, []string{pin}},
		"signed":                     {fleet.BootSigned, observing, good, []string{accept, unpin}},
		"signed already":             {fleet.BootSigned, signed, good, nil},
		"signed without settings":    {fleet.BootSigned, pinned, good, []string{configure}},
		"signer is withdrawn":        {fleet.BootSigned, signedWith(signedboot.Settings{Signers: []string{"x"}}), good, []string{configure}},
		"option is withdrawn":        {fleet.BootSigned, signedWith(signedboot.Settings{Options: []string{"x"}}), good, []string{configure}},
		"signed without a login":     {fleet.BootSigned, observing, nil, nil},
		"signers are unknown":        {fleet.BootSigned, observing, boot(func(v verdict) { v.Signed = nil }), nil},
		"signers are unreadable":     {fleet.BootSigned, observing, boot(func(v verdict) { v.Signed = &signedboot.Facts{Unreadable: true, Problem: "no log"} }), nil},
		"unsigned boot":              {fleet.BootSigned, observing, boot(func(v verdict) { v.Signed.Problem = "unsigned" }), nil},
		"refused boot":               {fleet.BootSigned, observing, boot(func(v verdict) { v.Accepted = false }), nil},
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
