// SPDX-License-Identifier: Apache-2.0

package fleet

import (
	"strings"
	"testing"
)

func TestAttestProgramsAppliesOnlyWithAttest(t *testing.T) {
	text := serverLine + "[defaults]\nattest_programs = true\n[group.legacy]\nattest_programs = false\n" + serverHostLines +
		"[host.a]\n" + attestedLines +
		"[host.b]\nagent = 'b.test'\n" +
		"[host.c]\nagent = 'c.test'\nattest = true\ngroup = 'legacy'\n" +
		"[host.d]\nagent = 'd.test'\nattest = true\ngroup = 'legacy'\nattest_programs = true\n"
	if err := validateWithSchema(t, compileSchema(t), text); err != nil {
		t.Error(err)
	}
	for _, h := range mustParse(t, text).Hosts {
		if want := h.Name == "a" || h.Name == "d"; h.AttestPrograms != want {
			t.Errorf("%s: got %t", h.Name, h.AttestPrograms)
		}
	}
}

func TestAttestProgramsIsValidated(t *testing.T) {
	for lines, want := range map[string]string{
		pullAgentLine + "attest_programs = true\n":                               "has attest_programs but not attest",
		attestedLines + "attest_programs = 'yes'\n":                              "invalid value for attest_programs",
		"push_agent = true\nattest = 'base'\nattest_programs = true\n":           "cannot read a push agent's IMA log",
		pullAgentLine + "attest = 'omen-host-" + strings.Repeat("a", 64) + "'\n": "names a host's own policy",
	} {
		if _, err := Parse("fleet.toml", []byte(oneHostFile+lines+serverHostLines)); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%q: got %v", lines, err)
		}
	}
}
