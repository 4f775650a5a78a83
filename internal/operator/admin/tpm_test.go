// SPDX-License-Identifier: Apache-2.0

package admin

import (
	"fmt"
	"testing"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/internal/operator/openbao"
	"funlab.casa/omen/internal/operator/plan"
)

const (
	testCode  = "0123456789abcdef0123"
	firstTPM  = "sha256-" + testCode + "aa"
	secondTPM = "sha256-" + testCode + "bb"
)

func waiting(ids ...string) fields {
	machines := listing{}
	for _, id := range ids {
		machines[id] = fields{}
	}
	return fields{"auth/tpm/pending": machines}
}

func TestCodeMustMatchOneMachine(t *testing.T) {
	cases := adminCases{
		"one machine":  {waiting(firstTPM, "sha256-ff"), firstTPM, "sha256-ff"},
		"two machines": {waiting(firstTPM, secondTPM), "2 machines", "PUT"},
		"another code": {waiting("sha256-ff"), "with the code", "PUT"},
	}
	t.Run("replace", func(t *testing.T) {
		cases.run(t, func(bao *openbao.Client) *plan.Plan { return ReplaceTPM(bao, "web", testCode) })
	})
	t.Run("deny", func(t *testing.T) {
		cases.run(t, func(bao *openbao.Client) *plan.Plan {
			p, _ := Deny(bao, testCode)
			return p
		})
	})
}

func TestReplaceTPMRejectsInvalidCode(t *testing.T) {
	adminCases{
		"one machine": {waiting(firstTPM), "neither a TPM ID nor a code", "PUT"},
	}.run(t, func(bao *openbao.Client) *plan.Plan { return ReplaceTPM(bao, "web", "typo") })
}

func TestApproveNeedsValidNameAndFleet(t *testing.T) {
	s := newStubBao(t)
	p, _ := Approve(s.client.Child(), "web", testCode)
	checkText(t, fmt.Sprint(p.Execute()), "no join document", "")
	p, _ = Approve(s.client.Child(), "web/1", testCode)
	checkText(t, fmt.Sprint(p.Execute()), attest.CheckHostName("web/1").Error(), "")
	checkText(t, s.written(), "", "PUT")
}

func TestReleaseBansKeepsOtherBans(t *testing.T) {
	bans := fields{
		"auth/tpm/tombstone":        listing{"first": nil, "second": nil},
		"auth/tpm/tombstone/first":  openbao.Ban{Host: "web"},
		"auth/tpm/tombstone/second": openbao.Ban{Host: "db"},
	}
	for _, name := range []string{"web", "first"} {
		adminCases{
			name: {bans, "DELETE auth/tpm/tombstone/first", "second"},
		}.run(t, func(bao *openbao.Client) *plan.Plan { return ReleaseBans(bao, name) })
	}
}
