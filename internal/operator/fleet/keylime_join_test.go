// SPDX-License-Identifier: Apache-2.0

package fleet

import (
	"slices"
	"strings"
	"testing"

	"funlab.casa/omen/attest/report"
)

func TestJoinCommandIncludesKeylimeSettings(t *testing.T) {
	const (
		separateServers = serverLine + "[host.r]\nregistrar = \"r.test\"\n[host.v]\nverifier = \"v.test\"\n[host.t]\ntenant = \"t.test\"\n"
		pullHost        = "[host.a]\nagent = \"a.test\"\n"
		pushHost        = "[host.a]\npush_agent = true\n"
		attestLine      = "attest = true\n"
	)
	for _, tc := range []struct{ text, host, want string }{
		{keylimeServerFile + pullHost, "a", "agent"},
		{keylimeServerFile + pullHost, "spire", "verifier registrar tenant"},
		{keylimeServerFile + pushHost, "a", "keylime-push-agent"},
		{keylimeServerFile + pullHost + "agent_version = \"0.2.9\"\n", "a", "agent keylime:agent_version=0.2.9"},
		{keylimeServerFile + pullHost + attestLine, "a", "agent keylime:registrar=10.0.0.1 keylime:address=a.test"},
		{keylimeServerFile + pullHost + attestLine + "[host.b]\nagent = \"b.test\"\n", "b", "agent"},
		{separateServers + pushHost + attestLine, "a", "keylime-push-agent keylime:registrar=r.test keylime:verifier=v.test"},
		{separateServers + pushHost + attestLine, "v", "verifier keylime:verifier=v.test keylime:mode=push"},
		{separateServers + pullHost + attestLine, "r", "registrar keylime:registrar=r.test"},
		{separateServers + pullHost + attestLine, "t", "tenant keylime:registrar=r.test keylime:verifier=v.test"},
	} {
		if got := strings.Join(mustParse(t, tc.text).Find(tc.host).JoinArgs(), " "); got != tc.want {
			t.Errorf("%s: got %q, want %q in\n%s", tc.host, got, tc.want, tc.text)
		}
	}
}

func TestKeylimeSettingsRemoval(t *testing.T) {
	const pullHost = "[host.a]\nagent = \"a.test\"\n"
	configuredReport := report.Report{Document: "joined", KeylimeSettings: map[string]string{"registrar": "10.0.0.9", "address": "a.test"}}
	pushAgentReport := report.Report{Document: "joined", PushAgent: true}
	for name, tc := range map[string]struct {
		file     string
		reported report.Report
		prune    bool
		want     []string
	}{
		"a new value replaces the old one": {file: pullHost + "attest = true\n", reported: configuredReport, prune: true},
		"attest is removed":                {file: pullHost, reported: configuredReport},
		"attest is off":                    {file: pullHost + "attest = false\n", reported: configuredReport},
		"pruned":                           {file: pullHost, reported: configuredReport, prune: true, want: []string{"no-keylime:registrar", "no-keylime:address"}},
		"a push agent added by hand":       {file: "[host.a]\n", reported: pushAgentReport, prune: true},
		"push_agent is off":                {file: "[host.a]\npush_agent = false\n", reported: pushAgentReport, want: []string{"no-keylime-push-agent"}},
		"a pull agent replaces it":         {file: pullHost, reported: pushAgentReport, want: []string{"no-keylime-push-agent"}},
	} {
		c := &comparison{options: Options{Prune: tc.prune}, diff: new(Diff)}
		if got := c.negatedArgs(new(HostDiff), mustParse(t, keylimeServerFile+tc.file).Find("a"), &tc.reported); !slices.Equal(got, tc.want) {
			t.Errorf("%s: got %q, want %q", name, got, tc.want)
		}
	}
}
