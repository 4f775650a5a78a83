// SPDX-License-Identifier: Apache-2.0

package openbao_test

import (
	"testing"

	"funlab.casa/omen/internal/operator/openbao"
	"funlab.casa/omen/internal/shared/pkirole"
	"funlab.casa/omen/internal/testutil/baostub"
)

func TestRoleIsTheSitesOnlyIfAllPoliciesOfItsHostAreReadable(t *testing.T) {
	for want, shared := range map[openbao.RoleOwner]any{
		openbao.SiteRole:     openbao.Fields{"policy": `path "kv/*" { capabilities = ["read"] }`},
		openbao.UnprovenRole: baostub.Denied(),
	} {
		stub := baostub.Start(t)
		stub.Set("sys/policies/acl/omen-host-web", openbao.Fields{"policy": `path "pki_int/sign/web.redis" { capabilities = ["update"] }`})
		stub.Set("auth/tpm/host/web", openbao.Fields{"state": "active", "roles": []string{"omen"}})
		stub.Set("auth/tpm/role/omen", openbao.Fields{"way_in": "pending", "token_policies": []string{"shared"}})
		stub.Set("sys/policies/acl/shared", shared)
		stub.Client.PKIMounts = []string{"pki_int"}
		if got := stub.Client.OwnerOf(&pkirole.Role{Mount: "pki_int", Name: "web.nginx"}); got != want {
			t.Errorf("got the owner %d, want %d", got, want)
		}
	}
}
