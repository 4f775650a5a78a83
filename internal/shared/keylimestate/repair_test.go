// SPDX-License-Identifier: Apache-2.0

package keylimestate

import "testing"

// "omen apply" restarts the Keylime agent of a host that has lost its registration.
func TestOnlyKnownAgentCanLoseItsRegistration(t *testing.T) {
	settings, binding := new(Settings), new(Binding)
	for name, tc := range map[string]struct {
		record Record
		want   bool
	}{
		"both databases are lost": {Record{Settings: settings, Binding: binding, Status: Status{State: Missing}}, true},
		"the registrar's is lost": {Record{Settings: settings, Binding: binding, Status: Status{State: Attested, UUID: "a", Unregistered: true}}, true},
		"the verifier's is lost":  {Record{Settings: settings, Binding: binding, Status: Status{State: Deleted, UUID: "a"}}, false},
		"attested":                {Record{Settings: settings, Binding: binding, Status: Status{State: Attested, UUID: "a"}}, false},
		"has never registered":    {Record{Settings: settings, Status: Status{State: Missing}}, false},
		"Omen does not manage it": {Record{Binding: binding, Status: Status{State: Missing}}, false},
	} {
		if got := tc.record.HasLostRegistration(); got != tc.want {
			t.Errorf("%s: got %t", name, got)
		}
	}
}

func TestOnlyManagedRuntimePolicyNeedsIMAPCR(t *testing.T) {
	settings, binding := new(Settings), new(Binding)
	for name, tc := range map[string]struct {
		record Record
		want   bool
	}{
		"PCR is optional":         {Record{Settings: settings, Binding: binding, Status: Status{Checks: ChecksPrograms, IMAPCR: IMAPCROptional}}, true},
		"PCR is required":         {Record{Settings: settings, Binding: binding, Status: Status{Checks: ChecksPrograms, IMAPCR: IMAPCRRequired}}, false},
		"no runtime policy":       {Record{Settings: settings, Binding: binding, Status: Status{Checks: ChecksIdentity}}, false},
		"Omen does not manage it": {Record{Binding: binding, Status: Status{Checks: ChecksPrograms, IMAPCR: IMAPCROptional}}, false},
	} {
		if got := tc.record.MayEvadePolicy(); got != tc.want {
			t.Errorf("%s: got %t", name, got)
		}
	}
}
