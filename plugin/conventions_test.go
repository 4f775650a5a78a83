// SPDX-License-Identifier: Apache-2.0

package plugin

import (
	"context"
	"errors"
	"fmt"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/openbao/openbao/sdk/v2/framework"
	"github.com/openbao/openbao/sdk/v2/helper/testhelpers/schema"
	"github.com/openbao/openbao/sdk/v2/logical"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/internal/shared/packagelist"
	"funlab.casa/omen/internal/testutil/must"
)

// apiCall is a valid request by an operator or a host.
type apiCall struct {
	op   logical.Operation
	path string
	data map[string]any
}

// apiCalls returns at least one request for each operation of each path, in an order in which all
// of them succeed.
func (f *fleetFixture) apiCalls() []apiCall {
	f.t.Helper()
	read, list, update, remove := logical.ReadOperation, logical.ListOperation, logical.UpdateOperation, logical.DeleteOperation
	host, pendingDevice, deniedTPM, deletedTPM := f.newEnrolledTPM("spire"), f.newTPM(), f.newTPM(), f.newEnrolledTPM("gone")
	f.wantPending(pendingDevice, loginAs(methodPending))
	f.wantPending(deniedTPM, loginAs(methodPending))
	f.mustRequest(remove, "host/gone", nil)
	ticketPath := ticketKey(f.issueAnyTPMTicket("fourth"))
	request, err := host.Request(string(methodAllowList))
	must.OK(f.t, err)
	_, loginData := f.prepareLogin(host, loginAs(methodAllowList))
	_, lookahead := f.prepareLogin(host, loginAs(methodAllowList))
	f.setCaller(tpmIDOf(f.t, host))
	document := map[string]any{"document": `{"version": 1}`}
	docHash := joinDocumentHash([]byte(`{"version": 1}`))
	return []apiCall{
		{update, "join-document", document}, {list, joinDocumentPrefix, nil}, {read, joinDocumentPrefix + docHash, nil},
		{read, joinPath + docHash, nil}, {read, fleetKey, nil},
		{update, fleetKey, map[string]any{"revision": 0, "join_document": docHash, "busy": "1m"}},
		{read, fleetKey, nil}, {remove, joinDocumentPrefix + docHash, nil},
		{update, fleetFileKey, map[string]any{"content": "IyBmbGVldAo="}}, {read, fleetFileKey, nil},
		{update, changesKey, nil}, {read, changesKey, nil}, {update, restoresKey, map[string]any{"from": 1800000000, "to": 1800003600}},
		{read, "config", nil},
		{list, "role/", nil}, {read, "role/allow-list", nil},
		{update, "role/other", map[string]any{"way_in": "ticket", "pcrs": "7"}}, {remove, "role/other", nil},
		{list, "host/", nil}, {list, "hosts/detailed/", nil}, {read, "host/spire", nil},
		{update, challengePath, requestData(f.t, request)}, {logical.AliasLookaheadOperation, loginPath, lookahead}, {update, loginPath, loginData},
		{update, "host/spire", map[string]any{"roles": "allow-list"}}, {update, "quarantine", map[string]any{"tpm_id": fakeTPMID(9)}},
		{read, "keylime", nil}, {update, "host/spire/keylime", map[string]any{"policy": "base"}},
		{update, "host/spire/keylime", map[string]any{"programs": true, "address": "spire.example.test"}},
		{update, "host/spire/packages", map[string]any{"list": packagelist.List{}.String()}}, {read, "host/spire/packages", map[string]any{"text": true}},
		{update, "keylime", map[string]any{"poll": map[string]any{"interval": 60}}}, {read, "keylime", nil},
		{update, "host/spire/require-attestation", map[string]any{"limit": "2h", "role": "allow-list"}}, {read, "keylime", nil},
		{remove, "host/spire/require-attestation", nil}, {remove, "host/spire/keylime", nil},
		{update, "host/spire/keylime-server", map[string]any{"server": true}}, {remove, "keylime", nil}, {remove, "quarantine", nil},
		{update, "host/spire/login-key", map[string]any{"public_key": "ed25519-" + strings.Repeat("a", 64)}}, {read, "host/spire/login-key", nil},
		{read, "host/spire", nil}, {remove, "host/spire/login-key", nil}, {update, "host/spire/login-key/default", nil},
		{update, "host/spire/signed-boot", map[string]any{"options": "hugepages=*"}}, {read, "host/spire/signed-boot", nil},
		{remove, "host/spire/signed-boot", nil}, {update, "host/spire/quarantine", nil},
		{update, "host/spire/replace", map[string]any{"tpm_ids": fakeTPMID(1)}}, {remove, "host/spire", nil},
		{update, "inventory", map[string]any{"hosts": inventoryJSON(f.t, newInventory(8)[6:])}},
		{list, tombstonePrefix, nil}, {read, tombstonePrefix + tpmIDOf(f.t, deletedTPM), nil}, {remove, tombstonePrefix + tpmIDOf(f.t, deletedTPM), nil},
		{update, "ticket", map[string]any{"host": "third", "role": "ticket", "any_tpm": true}},
		{list, ticketPrefix, nil}, {read, ticketPath, nil}, {remove, ticketPath, nil},
		{list, pendingPrefix, nil}, {read, pendingPrefix + tpmIDOf(f.t, pendingDevice), nil},
		{update, pendingPrefix + tpmIDOf(f.t, pendingDevice) + "/approve", map[string]any{"name": "auth", "roles": "pending"}},
		{update, pendingPrefix + tpmIDOf(f.t, deniedTPM) + "/deny", nil},
		{update, approvalPrefix + "web5", map[string]any{"code": approvalCodeOf(f.t, f.newTPM()), "roles": "pending"}},
		{list, approvalPrefix, nil}, {read, approvalPrefix + "web5", nil}, {remove, approvalPrefix + "web5", nil},
		{update, "baseline/fleet", map[string]any{"pcr_digests": strings.Repeat("0", 64)}},
		{list, "baseline/", nil}, {read, "baseline/fleet", nil},
		{update, "host/auth/report", newHostReport("v1")}, {read, "host/auth", nil}, {update, "host/auth/rename", map[string]any{"to": "login"}},
		{update, "tidy", nil}, {read, "statistics", nil}, {remove, "baseline/fleet", nil},
		// Change the configuration last, because that invalidates outstanding challenges.
		{update, "config", map[string]any{"pending_limit": 7}},
		{update, "config", map[string]any{"pending_limit": 7}},
	}
}

func (f *fleetFixture) send(c apiCall) (*logical.Response, error) {
	return f.backend.HandleRequest(context.Background(), &logical.Request{
		Operation: c.op, Path: c.path, Data: c.data, Storage: f.storage, WrapInfo: f.wrapInfo(c),
		Connection: &logical.Connection{RemoteAddr: "192.0.2.7"},
	})
}

func (f *fleetFixture) wrapInfo(c apiCall) *logical.RequestWrapInfo {
	if c.path == "ticket" {
		return &logical.RequestWrapInfo{TTL: time.Minute}
	}
	return nil
}

// isTestedElsewhere reports whether a path's responses are covered by the boot tests instead. That
// applies to the paths that need a boot verdict.
func isTestedElsewhere(pattern string) bool {
	return strings.Contains(pattern, verdictPrefix) || strings.Contains(pattern, "/promote")
}

// The response of every operation must match its documented schema, without extra fields.
func TestAllResponsesMatchSchema(t *testing.T) {
	f := newTxFleetFixture(t)
	seen := map[string]bool{}
	for _, c := range f.apiCalls() {
		resp, err := f.send(c)
		if err != nil || resp.IsError() {
			t.Fatalf("%s %s: %v, %v", c.op, c.path, err, resp.Error())
		}
		path := f.backend.Route(c.path)
		seen[fmt.Sprint(c.op, path.Pattern)] = true
		t.Run(fmt.Sprint(c.op, " ", path.Pattern), func(t *testing.T) {
			schema.ValidateResponse(t, schema.GetResponseSchema(t, path, c.op), resp, true)
			fields := schema.GetResponseSchema(t, path, c.op).Fields
			if resp != nil && resp.Data[logical.HTTPRawBody] == nil && len(resp.Data) > len(fields) {
				t.Errorf("%d fields for %d that are documented: %v", len(resp.Data), len(fields), resp.Data)
			}
		})
	}
	for _, path := range f.backend.Paths {
		for op := range path.Operations {
			if op == logical.CreateOperation || op == logical.ResolveRoleOperation || isTestedElsewhere(path.Pattern) {
				continue
			}
			if !seen[fmt.Sprint(op, path.Pattern)] {
				t.Errorf("%s %s is not called", op, path.Pattern)
			}
		}
	}
}

// A standby must forward every write to the active node without processing it, and change nothing.
func TestStandbyForwardsAllWrites(t *testing.T) {
	forEachStorage(t, func(t *testing.T, f *fleetFixture) {
		calls := f.apiCalls()
		before := f.snapshot()
		f.becomeStandby()
		for _, c := range calls {
			_, err := f.send(c)
			if isRead := c.op == logical.ReadOperation || c.op == logical.ListOperation; !isRead && !errors.Is(err, logical.ErrReadOnly) {
				t.Errorf("%s %s on a standby: %v", c.op, c.path, err)
			}
		}
		f.wantStorageUnchanged(before)
		for _, path := range f.backend.Paths {
			for op, handler := range path.Operations {
				p := handler.Properties()
				writes := op == logical.CreateOperation || op == logical.UpdateOperation || op == logical.DeleteOperation || op == logical.PatchOperation
				if writes && (!p.ForwardPerformanceStandby || !p.ForwardPerformanceSecondary) {
					t.Errorf("%s %s is not forwarded", op, path.Pattern)
				}
			}
		}
	})
}

var operationIDRegexp = regexp.MustCompile(`^tpm(-[a-z]+)+$`)

// Every operation needs a unique OpenAPI operation ID and a summary, and every field needs a
// description.
func TestAPIDocumentationIsComplete(t *testing.T) {
	f := newTxFleetFixture(t)
	resp := f.mustRequest(logical.HelpOperation, "", nil)
	doc, ok := resp.Data["openapi"].(*framework.OASDocument)
	if !ok {
		t.Fatalf("no document in %v", resp.Data)
	}
	names := map[string]string{}
	for path, item := range doc.Paths {
		for method, op := range map[string]*framework.OASOperation{"GET": item.Get, "POST": item.Post, "DELETE": item.Delete} {
			if op == nil {
				continue
			}
			where := method + " " + path
			if other := names[op.OperationID]; other != "" || !operationIDRegexp.MatchString(op.OperationID) {
				t.Errorf("%s has the name %q, as %q has", where, op.OperationID, other)
			}
			if op.Summary == "" {
				t.Errorf("%s has no summary", where)
			}
			names[op.OperationID] = where
		}
	}
	if len(names) < 35 {
		t.Errorf("%d operations", len(names))
	}
	for _, path := range f.backend.Paths {
		if strings.TrimSpace(path.HelpSynopsis) == "" || strings.TrimSpace(path.HelpDescription) == "" {
			t.Errorf("%s has no help", path.Pattern)
		}
		for name, field := range path.Fields {
			if field.Description == "" && !strings.HasPrefix(name, "token_") {
				t.Errorf("%s: %s has no description", path.Pattern, name)
			}
		}
		for op, handler := range path.Operations {
			if len(handler.Properties().Responses) == 0 && op != logical.ResolveRoleOperation {
				t.Errorf("%s %s has no response", op, path.Pattern)
			}
		}
	}
}

// An unknown field is rejected whatever its value, so that a client cannot assume that the server
// has processed it.
func TestUnknownLoginFieldsAreRejected(t *testing.T) {
	f := newTxFleetFixture(t)
	host := f.newEnrolledTPM("spire")
	for _, field := range []string{"host", "tpm_id", "Role", "ek_class", "role ", "nonce", "\x00", "audience\n"} {
		for _, value := range []any{nil, "", "spire", map[string]any{}, []any{}} {
			request, err := host.Request(string(methodAllowList))
			must.OK(t, err)
			data := requestData(t, request)
			data[field] = value
			_, err = f.request(logical.UpdateOperation, challengePath, data)
			wantRefusal(t, err, attest.RuleSyntax)
			_, loginData := f.prepareLogin(host, loginAs(methodAllowList))
			loginData[field] = value
			f.wantRequestRejected(loginData, attest.RuleSyntax)
		}
	}
	// A login request must not accept the fields that belong only to a challenge request.
	request, err := host.Request(string(methodAllowList))
	must.OK(t, err)
	_, loginData := f.prepareLogin(host, loginAs(methodAllowList))
	for field, value := range requestData(t, request) {
		if _, shared := loginData[field]; shared {
			continue
		}
		_, loginData := f.prepareLogin(host, loginAs(methodAllowList))
		loginData[field] = value
		f.wantRequestRejected(loginData, attest.RuleSyntax)
	}
	f.mustLogin(host, loginAs(methodAllowList))
	if unprintable := f.findUnprintableInLog(); unprintable != "" {
		t.Errorf("the log has %q", unprintable)
	}
}

// Every list path must document the query parameters "after" and "limit". The response schema of a
// role must not include "name", because the response has no such field.
func TestListEndpointsDeclarePagination(t *testing.T) {
	f := newTxFleetFixture(t)
	doc := f.mustRequest(logical.HelpOperation, "", nil).Data["openapi"].(*framework.OASDocument)
	listPathCount := 0
	for path, item := range doc.Paths {
		if item.Get == nil || !strings.Contains(item.Get.OperationID, "-list") {
			continue
		}
		query := map[string]bool{}
		for _, p := range item.Parameters {
			query[p.Name] = p.In == "query"
		}
		if !query["after"] || !query["limit"] {
			t.Errorf("%s has the parameters %v", path, query)
		}
		listPathCount++
	}
	if listPathCount < 6 {
		t.Errorf("%d lists", listPathCount)
	}
	if roleResponseFields()["name"] != nil {
		t.Error("the response schema of a role contains name")
	}
}
