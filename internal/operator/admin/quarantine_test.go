// SPDX-License-Identifier: Apache-2.0

package admin

import (
	"fmt"
	"testing"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/internal/operator/openbao"
	"funlab.casa/omen/internal/operator/plan"
)

const (
	webPath      = "auth/tpm/host/web"
	lookupEntity = "PUT identity/lookup/entity"
	writesEntity = "PUT identity/entity/id/e"
)

type adminCases map[string]struct {
	responses      fields
	want, unwanted string
}

// run executes the command for each case in a fleet with the host "web". It checks the writes and the error.
func (cases adminCases) run(t *testing.T, command func(*openbao.Client) *plan.Plan) {
	for name, tc := range cases {
		t.Run(name, func(t *testing.T) {
			s := newStubBao(t)
			s.client.PKIMounts = []string{"pki_int"}
			s.set(webPath, openbao.Host{State: openbao.StateActive, TPMIDs: []attest.TPMID{"tpm"}})
			for request, response := range tc.responses {
				s.set(request, response)
			}
			err := command(s.client).Execute()
			checkText(t, fmt.Sprintf("%s\n%v", s.written(), err), tc.want, tc.unwanted)
		})
	}
}

func entity(disabled bool, otherAliases ...openbao.Alias) openbao.Entity {
	return openbao.Entity{ID: "e", Disabled: disabled, OwnAliases: append(otherAliases, openbao.Alias{ID: "own", Name: "tpm"})}
}

func TestQuarantineBlocksAsMuchAsItCan(t *testing.T) {
	const blocks = "PUT " + webPath + "/quarantine"
	adminCases{
		"own identity":                       {fields{lookupEntity: entity(false)}, writesEntity, ""},
		"disabled identity":                  {fields{lookupEntity: entity(true)}, blocks, writesEntity},
		"identity shared with another TPM":   {fields{lookupEntity: entity(false, openbao.Alias{Name: "other"})}, blocks, writesEntity},
		"identity shared with another mount": {fields{lookupEntity: entity(false, openbao.Alias{Name: "tpm", Accessor: "other"})}, blocks, writesEntity},
		"token may not disable identities":   {fields{lookupEntity: entity(false), "PUT sys/capabilities-self": fields{"capabilities": []string{"read"}}}, blocks, writesEntity},
		"token may disable identities":       {fields{lookupEntity: entity(false), "PUT sys/capabilities-self": fields{"capabilities": []string{"update"}}}, writesEntity, ""},
		"root token":                         {fields{lookupEntity: entity(false), "PUT sys/capabilities-self": fields{"capabilities": []string{"root"}}}, writesEntity, ""},
		"unreadable identity":                {fields{lookupEntity: broken()}, "storage failed", ""},
		"unreadable record":                  {fields{webPath: denied()}, blocks, ""},
		"unknown host":                       {fields{webPath: nil}, "web", blocks},
		"blocking fails":                     {fields{lookupEntity: entity(false), blocks: broken()}, writesEntity, ""},
	}.run(t, func(bao *openbao.Client) *plan.Plan { return Quarantine(bao, "web") })
	adminCases{
		"pattern cannot be expanded": {fields{"auth/tpm/hosts/detailed": denied()}, "permission denied", "db*"},
	}.run(t, func(bao *openbao.Client) *plan.Plan { return Quarantine(bao, "db*", "web") })
}

func TestEnableNeedsUsableIdentity(t *testing.T) {
	const enables = "PUT " + webPath + "/enable"
	adminCases{
		"disabled identity":       {fields{lookupEntity: entity(true)}, `{"disabled":false}`, ""},
		"enabled identity":        {fields{lookupEntity: entity(false)}, enables, writesEntity},
		"shared identity":         {fields{lookupEntity: entity(true, openbao.Alias{Name: "alice"})}, "shares the disabled identity", writesEntity},
		"identity stays disabled": {fields{lookupEntity: entity(true), writesEntity: denied()}, "is disabled", enables},
		"unreadable identity":     {fields{lookupEntity: broken()}, "storage failed", ""},
		"unknown host":            {fields{webPath: nil}, "web", enables},
	}.run(t, func(bao *openbao.Client) *plan.Plan { return Enable(bao, "web") })
}

func TestRemoveDeletesOnlyWhatBelongsToHost(t *testing.T) {
	banned := func(host, reason string) fields {
		return fields{
			webPath: nil, lookupEntity: entity(false),
			"auth/tpm/tombstone": listing{"tpm": nil}, "auth/tpm/tombstone/tpm": openbao.Ban{Host: host, Reason: reason},
		}
	}
	role := fields{"server_flag": true}
	adminCases{
		"no policy": {nil, "DELETE " + webPath, "sys/policies"},
		"role of another host": {
			fields{"pki_int/roles": listing{"web.nginx": nil, "web2.nginx": nil}, "pki_int/roles/web.nginx": role, "pki_int/roles/web2.nginx": role},
			"DELETE pki_int/roles/web.nginx", "web2",
		},
		"shared identity":       {fields{lookupEntity: entity(false, openbao.Alias{ID: "alice"})}, "DELETE identity/entity-alias/id/own", "alice"},
		"unreadable roles":      {fields{"pki_int/roles": denied()}, "permission denied", "DELETE"},
		"unreadable lock":       {fields{"auth/tpm/fleet": broken()}, "storage failed", "DELETE"},
		"interrupted removal":   {banned("web", "deleted"), "DELETE identity/entity/id/e", "DELETE " + webPath},
		"ban of another host":   {banned("db", "deleted"), "web", "DELETE"},
		"ban of a replaced TPM": {banned("web", "replaced"), "web", "DELETE"},
	}.run(t, func(bao *openbao.Client) *plan.Plan { return Remove(bao, "web") })
	adminCases{
		"pattern cannot be expanded": {fields{"auth/tpm/hosts/detailed": denied()}, "permission denied", "DELETE"},
	}.run(t, func(bao *openbao.Client) *plan.Plan { return Remove(bao, "db*", "web") })
}
