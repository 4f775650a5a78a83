// SPDX-License-Identifier: Apache-2.0

package health

import (
	"encoding/json"
	"testing"

	"funlab.casa/omen/attest/bootpolicy"
	"funlab.casa/omen/internal/operator/openbao"
	"funlab.casa/omen/internal/signedboot"
	"funlab.casa/omen/internal/testutil/baostub"
	"funlab.casa/omen/internal/testutil/must"
)

func TestFindingsOmitKernelOptions(t *testing.T) {
	const options = `boot_options = ["password=hunter2"]`
	for _, tc := range []struct {
		check               bootpolicy.Check
		text, setting, want string
	}{
		{signedboot.CheckOptions, `kernel command line: added "password=hunter2"`, options, "omen host web"},
		{signedboot.CheckOptions, `new boot loader step "module hunter2"`, "", "omen host web"},
		{signedboot.CheckSigners, "new signer", options, "new signer"},
		{signedboot.CheckSigners, "new signer", "boot_signers = []", "boot_signers = []"},
		{bootpolicy.BootComponents, "PCR 4: grub_cmd: linux /vmlinuz password=hunter2", "", "a boot component"},
	} {
		verdict := &openbao.BootVerdict{Findings: []bootpolicy.Finding{{Check: tc.check, Text: tc.text}}}
		if tc.setting != "" {
			verdict.SettingsToAccept = []string{tc.setting}
		}
		f := newFixture(t)
		f.web.LastRefusal = &openbao.Refusal{At: f.Time, Rule: "boot-policy"}
		f.web.BootExemptions = []string{string(bootpolicy.BootComponents)}
		f.Boots = sections("web", []*openbao.BootVerdict{verdict})
		baostub.CheckText(t, string(must.Get(json.Marshal(Assess(f.Snapshot, f.file)))(t)), tc.want, "hunter2")
	}
}
