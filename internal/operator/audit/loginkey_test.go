// SPDX-License-Identifier: Apache-2.0

package audit

import (
	"strings"
	"testing"

	"funlab.casa/omen/internal/operator/openbao"
	"funlab.casa/omen/internal/shared/loginkey"
	"funlab.casa/omen/internal/shared/pkirole"
)

func TestKeylimeHostWithoutLoginKeyGetsOnlyNote(t *testing.T) {
	a := &auditor{hosts: []openbao.Host{{Name: "exposed"}, {Name: "protected", LoginKey: &loginkey.Status{Public: "ed25519-aa"}}, {Name: "bare"}, {Name: "web"}, {Name: "server"}}}
	a.isHostRole = map[*pkirole.Role]bool{}
	for _, name := range []string{"exposed.agent", "exposed.nginx", "protected.agent", "protected.nginx", "bare.agent", "web.nginx", "server.verifier"} {
		role := &pkirole.Role{Name: name}
		a.roles = append(a.roles, role)
		a.isHostRole[role] = true
	}
	a.noteMissingLoginKeys()
	if len(a.result.Findings) > 0 || !strings.HasSuffix(strings.Join(a.result.Notes, "\n"), "login_key = true for exposed, server") {
		t.Errorf("%+v", a.result)
	}
}
