// SPDX-License-Identifier: Apache-2.0

package admin

import (
	"encoding/json"
	"fmt"
	"testing"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/internal/operator/openbao"
	"funlab.casa/omen/internal/operator/plan"
	"funlab.casa/omen/internal/testutil/baostub"
	"funlab.casa/omen/internal/testutil/must"
)

const (
	webPath      = "auth/tpm/host/web"
	lookupEntity = "PUT identity/lookup/entity"
	writesEntity = "PUT identity/entity/id/e"
)

type adminCases map[string]struct {
	responses      openbao.Fields
	want, unwanted string
}

// run executes the command for each case in a fleet with the host "web". It checks the writes and the error.
func (cases adminCases) run(t *testing.T, command func(*openbao.Client) *plan.Plan) {
	for name, tc := range cases {
		t.Run(name, func(t *testing.T) {
			s := baostub.Start(t)
			s.Client.PKIMounts = []string{"pki_int"}
			s.Set(webPath, openbao.Host{State: openbao.StateActive, TPMIDs: []attest.TPMID{"tpm"}})
			for request, response := range tc.responses {
				s.Set(request, response)
			}
			err := command(s.Client).Execute()
			baostub.CheckText(t, fmt.Sprintf("%s\n%v", s.Written(), err), tc.want, tc.unwanted)
		})
	}
}

func entity(disabled bool, otherAliases ...openbao.Alias) openbao.Entity {
	return openbao.Entity{ID: "e", Disabled: disabled, OwnAliases: append(otherAliases, openbao.Alias{ID: "own", Name: "tpm"})}
}

func TestQuarantineBlocksAsMuchAsItCan(t *testing.T) {
	const blocks = "PUT " + webPath + "/quarantine"
	adminCases{
		"own identity":                       {openbao.Fields{lookupEntity: entity(false)}, writesEntity, ""},
		"disabled identity":                  {openbao.Fields{lookupEntity: entity(true)}, blocks, writesEntity},
		"identity shared with another TPM":   {openbao.Fields{lookupEntity: entity(false, openbao.Alias{Name: "other"})}, blocks, writesEntity},
		"identity shared with another mount": {openbao.Fields{lookupEntity: entity(false, openbao.Alias{Name: "tpm", Accessor: "other"})}, blocks, writesEntity},
		"token may not disable identities":   {openbao.Fields{lookupEntity: entity(false), "PUT sys/capabilities-self": openbao.Fields{"capabilities": []string{"read"}}}, blocks, writesEntity},
		"token may disable identities":       {openbao.Fields{lookupEntity: entity(false), "PUT sys/capabilities-self": openbao.Fields{"capabilities": []string{"update"}}}, writesEntity, ""},
		"root token":                         {openbao.Fields{lookupEntity: entity(false), "PUT sys/capabilities-self": openbao.Fields{"capabilities": []string{"root"}}}, writesEntity, ""},
		"unreadable identity":                {openbao.Fields{lookupEntity: baostub.Broken()}, "storage failed", ""},
		"unreadable record":                  {openbao.Fields{webPath: baostub.Denied()}, blocks, ""},
		"unknown host":                       {openbao.Fields{webPath: nil}, "web", blocks},
		"blocking fails":                     {openbao.Fields{lookupEntity: entity(false), blocks: baostub.Broken()}, writesEntity, ""},
	}.run(t, func(bao *openbao.Client) *plan.Plan { return Quarantine(bao, "web") })
	adminCases{
		"pattern cannot be expanded": {openbao.Fields{"auth/tpm/hosts/detailed": baostub.Denied()}, "permission denied", "db*"},
	}.run(t, func(bao *openbao.Client) *plan.Plan { return Quarantine(bao, "db*", "web") })
}

func TestEnableNeedsUsableIdentity(t *testing.T) {
	const enables = "PUT " + webPath + "/enable"
	adminCases{
		"disabled identity":       {openbao.Fields{lookupEntity: entity(true)}, `{"disabled":false}`, ""},
		"enabled identity":        {openbao.Fields{lookupEntity: entity(false)}, enables, writesEntity},
		"shared identity":         {openbao.Fields{lookupEntity: entity(true, openbao.Alias{Name: "alice"})}, "shares the disabled identity", writesEntity},
		"identity stays disabled": {openbao.Fields{lookupEntity: entity(true), writesEntity: baostub.Denied()}, "is disabled", enables},
		"unreadable identity":     {openbao.Fields{lookupEntity: baostub.Broken()}, "storage failed", ""},
		"unknown host":            {openbao.Fields{webPath: nil}, "web", enables},
	}.run(t, func(bao *openbao.Client) *plan.Plan {
		p, _ := Enable(bao, "web")
		return p
	})
}

func TestRemoveNamesMountOfEachRole(t *testing.T) {
	s := baostub.Start(t)
	s.Client.PKIMounts = []string{"pki_new", "pki_old"}
	s.Set(webPath, openbao.Host{State: openbao.StateActive})
	for _, mount := range s.Client.PKIMounts {
		s.Set(mount+"/roles", baostub.Listing{"web.nginx": nil})
		s.Set(mount+"/roles/web.nginx", openbao.Fields{"not_before_bound": "forbid", "not_after_bound": "forbid"})
	}
	steps, err := json.Marshal(Remove(s.Client, "web").Steps)
	must.OK(t, err)
	for _, mount := range s.Client.PKIMounts {
		baostub.CheckText(t, string(steps), "stop issuing nginx certificates to web from "+mount, "")
	}
}

func TestRemoveDeletesOnlyWhatBelongsToHost(t *testing.T) {
	banned := func(host, reason string) openbao.Fields {
		return openbao.Fields{
			webPath: nil, lookupEntity: entity(false),
			"auth/tpm/tombstone": baostub.Listing{"tpm": nil}, "auth/tpm/tombstone/tpm": openbao.Ban{Host: host, Reason: reason},
		}
	}
	role := openbao.Fields{"not_before_bound": "forbid", "not_after_bound": "forbid"}
	adminCases{
		"no policy": {nil, "DELETE " + webPath, "sys/policies"},
		"role of another host": {
			openbao.Fields{"pki_int/roles": baostub.Listing{"web.nginx": nil, "web2.nginx": nil}, "pki_int/roles/web.nginx": role, "pki_int/roles/web2.nginx": role},
			"DELETE pki_int/roles/web.nginx", "web2",
		},
		"shared identity":       {openbao.Fields{lookupEntity: entity(false, openbao.Alias{ID: "alice"})}, "DELETE identity/entity-alias/id/own", "alice"},
		"unreadable roles":      {openbao.Fields{"pki_int/roles": baostub.Denied()}, "permission denied", "DELETE"},
		"unreadable lock":       {openbao.Fields{"auth/tpm/fleet": baostub.Broken()}, "storage failed", "DELETE"},
		"interrupted removal":   {banned("web", "deleted"), "DELETE identity/entity/id/e", "DELETE " + webPath},
		"ban of another host":   {banned("db", "deleted"), "web", "DELETE"},
		"ban of a replaced TPM": {banned("web", "replaced"), "web", "DELETE"},
	}.run(t, func(bao *openbao.Client) *plan.Plan { return Remove(bao, "web") })
	adminCases{
		"pattern cannot be expanded": {openbao.Fields{"auth/tpm/hosts/detailed": baostub.Denied()}, "permission denied", "DELETE"},
	}.run(t, func(bao *openbao.Client) *plan.Plan { return Remove(bao, "db*", "web") })
}
