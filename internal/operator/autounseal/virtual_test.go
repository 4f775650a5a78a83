// SPDX-License-Identifier: Apache-2.0

package autounseal

import "testing"

func TestClassifyTPM(t *testing.T) {
	for _, tc := range []struct {
		vendor, hypervisor string
		want               TPMKind
	}{
		{"IBM", "kvm", VirtualTPM},
		{"IBM", "none", VirtualTPM}, // swtpm, or a hypervisor that hides itself
		{"IBM", "", VirtualTPM},
		{"MSFT", "microsoft", VirtualTPM},
		{"GOOG", "google", VirtualTPM},
		{"IFX", "none", PhysicalTPM},
		{"INTC", "none", PhysicalTPM},
		{"IFX", "kvm", UnknownTPM},
		{"IFX", "", UnknownTPM},
		{"MSFT", "none", UnknownTPM},
		{"", "none", UnknownTPM},
	} {
		if got := classifyTPM(tc.vendor, tc.hypervisor); got != tc.want {
			t.Errorf("vendor %q, hypervisor %q: got %d, want %d", tc.vendor, tc.hypervisor, got, tc.want)
		}
	}
}
