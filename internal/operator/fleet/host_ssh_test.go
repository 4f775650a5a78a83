// SPDX-License-Identifier: Apache-2.0

package fleet

import "testing"

func TestSSHDestinationHasNoShellSyntax(t *testing.T) {
	for text, want := range map[string]bool{
		"fe80::1%eth0.10":        true,
		"admin@[fe80::1%2]:2222": true,
		"fe80::1%$(id)":          false,
		"[fe80::1%eth0;id]:2222": false,
		"web$(id)":               false,
		"$(id)@web":              false,
		"-oProxyCommand":         false,
	} {
		target := SSHTarget{User: "root"}
		if got := target.parse(text); got != want {
			t.Errorf("%q is accepted: %v, want %v", text, got, want)
		}
	}
}
