// SPDX-License-Identifier: Apache-2.0

package breakage

import (
	"slices"
	"testing"
)

// TestCommonFaults verifies one fault for each step of a renewal. TestEveryFault verifies them all.
func TestCommonFaults(t *testing.T) {
	s := newSite(t)
	s.expect("omen status", 0, "1 of 1 hosts are healthy.\n")
	if output := s.expect("omen status --quiet", 0); output != "" {
		t.Errorf("omen status --quiet prints %q", output)
	}
	common := []string{"listener expired", "delete auth/tpm/role/omen", "delete pki_int/roles/web.nginx", "delete sys/policies/acl/omen-host-web"}
	faults := slices.DeleteFunc(s.allFaults(), func(f fault) bool { return !slices.Contains(common, f.name) })
	if breaking := s.verifyAll(faults); breaking != len(common) {
		t.Errorf("%d faults broke the renewal, want %d", breaking, len(common))
	}
}
