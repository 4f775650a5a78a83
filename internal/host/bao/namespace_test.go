// SPDX-License-Identifier: Apache-2.0

package bao

import (
	"strings"
	"testing"
)

// testNamespaces has every state of a namespace, and names that only OpenBao's own rules
// bound. A node says how it is whatever the namespace.
func (s *signing) testNamespaces(t *testing.T) {
	o := s.server
	o.write(t, "sys/namespaces/closed", map[string]any{"seal": "seal \"shamir\" {\n shares = 1\n threshold = 1\n}"})
	o.write(t, "sys/namespaces/closed/seal", nil)
	o.write(t, "sys/namespaces/locked", nil)
	o.write(t, "sys/namespaces/api-lock/lock/locked", nil)
	for _, name := range []string{"Überall", "a|b,c", ".a~%41@-"} {
		o.write(t, "sys/namespaces/"+name, nil)
	}
	for name, row := range map[string]struct {
		kind Kind
		hint string
	}{
		"closed":    {KindSealed, "bao namespace unseal"},
		"locked":    {KindFailing, "bao namespace unlock"},
		"nowhere":   {KindRejected, "bao namespace list"},
		"Überall":   {KindDenied, "auth_path"},
		"a|b,c":     {KindDenied, "auth_path"},
		".a~%41@-/": {KindDenied, "auth_path"},
	} {
		client := newClient(t, Config{Addresses: []string{o.address}, CAFile: o.caFile, AuthPath: "auth/tpm", Namespace: name})
		_, _, err := client.Challenge(t.Context(), challengeRequest())
		if e := asError(t, err); e.Kind != row.kind || !strings.Contains(e.Hint(), row.hint) {
			t.Errorf("%s: %v, hint %q", name, err, e.Hint())
		}
		if health := client.Health(t.Context())[0]; health.Err != nil || !health.Initialized || health.Sealed {
			t.Errorf("%s: health %+v", name, health)
		}
	}
}
