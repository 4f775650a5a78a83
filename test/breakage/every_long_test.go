// SPDX-License-Identifier: Apache-2.0

//go:build long

package breakage

import "testing"

// TestEveryFault breaks one thing at a time. Select faults with -args -faults=REGEXP.
func TestEveryFault(t *testing.T) {
	s := newSite(t)
	breaking := s.verifyAll(s.allFaults())
	t.Logf("%d faults broke the renewal", breaking)
	if *only != "" {
		return
	}
	if breaking < 50 {
		t.Errorf("only %d faults broke the renewal: are they still injected?", breaking)
	}
	for _, command := range []string{
		"omen init", "omen apply", "omen enable", "omen release", "omen ca", "omen-agent renew", "omen-agent report", "omen-agent secrets", "omen-agent status",
		"bao write", "bao patch", "bao delete", "bao kv", "bao secrets",
	} {
		if !s.remedies[command] {
			t.Errorf("no fault had %s as its remedy", command)
		}
	}
}
