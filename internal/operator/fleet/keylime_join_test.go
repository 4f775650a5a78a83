// SPDX-License-Identifier: Apache-2.0

package fleet

import (
	"slices"
	"strings"
	"testing"

	"funlab.casa/omen/attest/report"
)

func TestJoinCommandsCarryKeylimeSettings(t *testing.T) {
	const (
		apart = head + "[host.r]\nregistrar = \"r.test\"\n[host.v]\nverifier = \"v.test\"\n[host.t]\ntenant = \"t.test\"\n"
		pull  = "[host.a]\nagent = \"a.test\"\n"
		push  = "[host.a]\npush_agent = true\n"
		on    = "attest = true\n"
	)
	for _, c := range []struct{ text, host, want string }{
		{keylimeServer + pull, "a", "agent"},
		{keylimeServer + pull, "spire", "verifier registrar tenant"},
		{keylimeServer + push, "a", "keylime-push-agent"},
		{keylimeServer + pull + "agent_version = \"0.2.9\"\n", "a", "agent keylime:agent_version=0.2.9"},
		{keylimeServer + pull + on, "a", "agent keylime:registrar=10.0.0.1 keylime:address=a.test"},
		{keylimeServer + pull + on + "[host.b]\nagent = \"b.test\"\n", "b", "agent"},
		{apart + push + on, "a", "keylime-push-agent keylime:registrar=r.test keylime:verifier=v.test"},
		{apart + push + on, "v", "verifier keylime:verifier=v.test keylime:mode=push"},
		{apart + pull + on, "r", "registrar keylime:registrar=r.test"},
		{apart + pull + on, "t", "tenant keylime:registrar=r.test keylime:verifier=v.test"},
	} {
		if got := strings.Join(parsed(t, c.text).Find(c.host).Words(), " "); got != c.want {
			t.Errorf("%s: got %q, want %q in\n%s", c.host, got, c.want, c.text)
		}
	}
}

func TestKeylimeSettingsAreTakenBackOnlyOnRequest(t *testing.T) {
	const agent = "[host.a]\nagent = \"a.test\"\n"
	configured := report.Report{Document: "joined", KeylimeSettings: map[string]string{"registrar": "10.0.0.9", "address": "a.test"}}
	pushing := report.Report{Document: "joined", PushAgent: true}
	for name, c := range map[string]struct {
		file     string
		reported report.Report
		prune    bool
		want     []string
	}{
		"a new value replaces the old one": {file: agent + "attest = true\n", reported: configured, prune: true},
		"attest is removed":                {file: agent, reported: configured},
		"attest is off":                    {file: agent + "attest = false\n", reported: configured},
		"pruned":                           {file: agent, reported: configured, prune: true, want: []string{"no-keylime:registrar", "no-keylime:address"}},
		"a push agent added by hand":       {file: "[host.a]\n", reported: pushing, prune: true},
		"push_agent is off":                {file: "[host.a]\npush_agent = false\n", reported: pushing, want: []string{"no-keylime-push-agent"}},
		"a pull agent replaces it":         {file: agent, reported: pushing, want: []string{"no-keylime-push-agent"}},
	} {
		compare := &comparison{options: Options{Prune: c.prune}, diff: new(Diff)}
		if got := compare.drops(new(Difference), parsed(t, keylimeServer+c.file).Find("a"), &c.reported); !slices.Equal(got, c.want) {
			t.Errorf("%s: got %q, want %q", name, got, c.want)
		}
	}
}
