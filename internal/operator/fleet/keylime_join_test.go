// SPDX-License-Identifier: Apache-2.0

package fleet

import (
	"strings"
	"testing"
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
