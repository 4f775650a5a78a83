// SPDX-License-Identifier: Apache-2.0

package fleet

import (
	"slices"
	"strings"
	"testing"

	"funlab.casa/omen/attest/bootpolicy"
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
		mode     BootMode
		record   openbao.Host
		lastBoot verdict
		want     []string
	}{
		"unset":                      {BootUnset, observing, good, nil},
		"monitor":                    {BootWatch, observing, good, []string{unpin, unsign}},
		"monitored already":          {BootWatch, openbao.Host{}, good, nil},
		"pin":                        {BootEnforce, signed, good, []string{pin, unsign}},
		"pinned already":             {BootEnforce, pinned, good, nil},
		"pin without a login":        {BootEnforce, signed, nil, nil},
		"pin of an unmeasured boot":  {BootEnforce, signed, boot(func(v verdict) { v.State.Values = []string{strings.Repeat("00", 32)} }), nil},
		"pin of a refused signer":    {BootEnforce, signed, newSigner, nil},
		"pin of an unchecked signer": {BootEnforce, openbao.Host{}, newSigner, []string{pin}},
		"signed":                     {BootSigned, observing, good, []string{accept, unpin}},
		"signed already":             {BootSigned, signed, good, nil},
		"signed without settings":    {BootSigned, pinned, good, []string{configure}},
		"signer is withdrawn":        {BootSigned, signedWith(signedboot.Settings{Signers: []string{"x"}}), good, []string{configure}},
		"option is withdrawn":        {BootSigned, signedWith(signedboot.Settings{Options: []string{"x"}}), good, []string{configure}},
		"signed without a login":     {BootSigned, observing, nil, nil},
		"signers are unknown":        {BootSigned, observing, boot(func(v verdict) { v.Signed = nil }), nil},
		"signers are unreadable":     {BootSigned, observing, boot(func(v verdict) { v.Signed = &signedboot.Facts{Unreadable: true, Problem: "no log"} }), nil},
		"unsigned boot":              {BootSigned, observing, boot(func(v verdict) { v.Signed.Problem = "unsigned" }), nil},
		"refused boot":               {BootSigned, observing, boot(func(v verdict) { v.Accepted = false }), nil},
	} {
		var got []string
		for _, change := range PlanBoot("a", &Host{Boot: tc.mode}, tc.record, tc.lastBoot).Changes {
			got = append(got, change.String())
		}
		if !slices.Equal(got, tc.want) {
			t.Errorf("%s: got %q, want %q", name, got, tc.want)
		}
	}
}
