// SPDX-License-Identifier: Apache-2.0

package admin

import (
	"fmt"
	"testing"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/internal/operator/openbao"
	"funlab.casa/omen/internal/operator/plan"
	"funlab.casa/omen/internal/testutil/baostub"
)

const (
	testCode  = "0123456789abcdef0123"
	firstTPM  = "sha256-" + testCode + "aa"
	secondTPM = "sha256-" + testCode + "bb"
)

func waiting(ids ...string) openbao.Fields {
	machines := baostub.Listing{}
	for _, id := range ids {
		machines[id] = openbao.Fields{}
	}
	return openbao.Fields{"auth/tpm/pending": machines}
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
	s := baostub.Start(t)
	p, _ := Approve(s.Client.Child(), "web", testCode)
	baostub.CheckText(t, fmt.Sprint(p.Execute()), "no join document", "")
	p, _ = Approve(s.Client.Child(), "web/1", testCode)
	baostub.CheckText(t, fmt.Sprint(p.Execute()), attest.CheckHostName("web/1").Error(), "")
	baostub.CheckText(t, s.Written(), "", "PUT")
}

func TestReleaseBansKeepsOtherBans(t *testing.T) {
	bans := openbao.Fields{
		"auth/tpm/tombstone":        baostub.Listing{"first": nil, "second": nil},
		"auth/tpm/tombstone/first":  openbao.Ban{Host: "web"},
		"auth/tpm/tombstone/second": openbao.Ban{Host: "db"},
	}
	for _, name := range []string{"web", "first"} {
		adminCases{
			name: {bans, "DELETE auth/tpm/tombstone/first", "second"},
		}.run(t, func(bao *openbao.Client) *plan.Plan { return ReleaseBans(bao, name) })
	}
}
