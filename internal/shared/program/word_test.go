// SPDX-License-Identifier: Apache-2.0

package program

import (
	"strings"
	"testing"

	"funlab.casa/omen/internal/util/errhint"
)

// TestCheck: any word is a program, but for those that mean something else, and for misspelled
// ones.
func TestCheck(t *testing.T) {
	const cannot = "use another word"
	for word, want := range map[string]string{
		"nginx": "", "verifier": "", "nginx2": "", "nginx-shop": "", "app": "", "api": "", "web": "", "shop": "", "bin": "", "nat": "", "mind": "", "a-1-b": "", strings.Repeat("a", 40): "",
		"ngnix": "nginx", "nginxx": "nginx", "niginx": "nginx", "nginy": "nginx", "apahce": "apache", "apach": "apache", "Nginx": "nginx", "tennant": "tenant",
		"ngin": "nginx", "ngnx": "nginx", "cady": "caddy", "redi": "redis",
		"verifier-client": cannot, "server": cannot, "client": cannot, "ca": cannot, "general": cannot, "keylime-agent": cannot,
		"a_b": cannot, "2a": cannot, "a--b": cannot, "-a": cannot, "a-": cannot, "../a": cannot, "a.b": cannot, "": cannot, strings.Repeat("a", 41): cannot,
	} {
		err := Check(word)
		if (err == nil) != (want == "") || !strings.Contains(errhint.Of(err), want) {
			t.Errorf("%q: %v, hint %q, want %q", word, err, errhint.Of(err), want)
		}
	}
}

// TestUsage: operator and host know a certificate's usage by the word.
func TestUsage(t *testing.T) {
	for name, want := range map[string]string{
		"nginx": Server, "shop": Server, "spire-client": Client, "mesh-peer": Both, "client-shop": Server,
		"verifier": Server, "verifier-client": Client, "tenant": Client,
	} {
		if c, ok := ByName(name); !ok || c.Usage != want {
			t.Errorf("%s: %v, %t, want %s", name, c, ok, want)
		}
	}
}
