// SPDX-License-Identifier: Apache-2.0

package bao

import (
	"strings"
	"testing"
)

// testNamespaces checks the errors for sealed, locked and missing namespaces, and for unusual names
// that OpenBao allows. Health must succeed regardless of the namespace.
func (s *serverFixture) testNamespaces(t *testing.T) {
	server := s.server
	server.write(t, "sys/namespaces/closed", map[string]any{"seal": "seal \"shamir\" {\n shares = 1\n threshold = 1\n}"})
	server.write(t, "sys/namespaces/closed/seal", nil)
	server.write(t, "sys/namespaces/locked", nil)
	server.write(t, "sys/namespaces/api-lock/lock/locked", nil)
	for _, name := range []string{"Überall", "a|b,c", ".a~%41@-"} {
		server.write(t, "sys/namespaces/"+name, nil)
	}
	for name, tc := range map[string]struct {
		wantKind Kind
		wantHint string
	}{
		"closed":    {KindSealed, "namespace is sealed"},
		"locked":    {KindServerError, "namespace is locked"},
		"nowhere":   {KindRejected, "bao namespace list"},
		"Überall":   {KindDenied, "auth_path"},
		"a|b,c":     {KindDenied, "auth_path"},
		".a~%41@-/": {KindDenied, "auth_path"},
	} {
		client := newTestClient(t, Config{Addresses: []string{server.address}, CAFile: server.caFile, AuthPath: "auth/tpm", Namespace: name})
		_, _, err := client.Challenge(t.Context(), challengeRequest())
		if e := asError(t, err); e.Kind != tc.wantKind || !strings.Contains(e.Hint(), tc.wantHint) {
			t.Errorf("%s: %v, hint %q", name, err, e.Hint())
		}
		if health := client.Health(t.Context())[0]; health.Err != nil || !health.Initialized || health.Sealed {
			t.Errorf("%s: health %+v", name, health)
		}
	}
}
