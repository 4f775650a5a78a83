// SPDX-License-Identifier: Apache-2.0

package plugin

import (
	"fmt"
	"math"
	"reflect"
	"slices"
	"strings"
	"testing"

	"github.com/openbao/openbao/sdk/v2/framework"
	"github.com/openbao/openbao/sdk/v2/logical"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/provertest"
)

func TestConfigReadWrite(t *testing.T) {
	m := newTestMount(t, new(logical.InmemStorage), "mount-1")
	resp := m.mustRequest(logical.ReadOperation, "config", nil)
	if resp.Data["virtual_roots"] != "" || len(resp.Data["audiences"].([]string)) != 0 {
		t.Errorf("before any write: %v", resp.Data)
	}
	pem := provertest.NewVendor(t).PEM()
	m.write("config", map[string]any{"virtual_roots": pem, "ek_intermediates": "a vendor\n" + pem})
	m.write("config", map[string]any{"audiences": testAudience + ",https://[fe80::1]:8200|team/|auth/tpm"})
	resp = m.mustRequest(logical.ReadOperation, "config", nil)
	if resp.Data["virtual_roots"] != pem || len(resp.Data["audiences"].([]string)) != 2 {
		t.Errorf("got %v", resp.Data)
	}
	for _, data := range []map[string]any{
		{"virtual_roots": "nonsense"},
		{"ek_intermediates": "nonsense"},
		{"virtual_roots": strings.Repeat(" ", maxBundleSize+1)},
		{"audiences": "https://spire.funlab.casa:8200"},
		{"audiences": "https://spire.funlab.casa||auth/tpm"},
		{"audiences": "https://Spire.funlab.casa:8200||auth/tpm"},
		{"audiences": "https://spire.funlab.casa:8200|/|auth/tpm"},
		{"audiences": "https://spire.funlab.casa:8200||auth/tpm/"},
		{"audiences": "http://spire.funlab.casa:8200||auth/tpm"},
		{"audiences": []string{testAudience, "https://a:1||auth/tpm", testAudience + "|"}},
	} {
		m.wantUserError(logical.UpdateOperation, "config", data)
	}
	if after := m.mustRequest(logical.ReadOperation, "config", nil); !reflect.DeepEqual(after.Data, resp.Data) {
		t.Errorf("a refused write changed %v", after.Data)
	}
}

func TestRoleCRUD(t *testing.T) {
	m := newTestMount(t, new(logical.InmemStorage), "mount-1")
	if resp := m.mustRequest(logical.ReadOperation, "role/keylime", nil); resp != nil {
		t.Errorf("no role: %v", resp)
	}
	m.mustRequest(logical.CreateOperation, "role/Keylime", map[string]any{"way_in": "allow-list", "pcrs": []int{7, 0}})
	got := m.mustRequest(logical.ReadOperation, "role/keylime", nil).Data
	want := map[string]any{
		"pcr_bank": "sha256", "pcrs": []int{0, 7}, "host_policy": true, "always_activate": false,
		"token_type": "batch", "token_ttl": int64(120), "token_max_ttl": int64(0), "token_period": int64(0),
	}
	for field, value := range want {
		if !reflect.DeepEqual(got[field], value) {
			t.Errorf("%s is %v, want %v", field, got[field], value)
		}
	}
	m.write("role/keylime", map[string]any{"token_ttl": "5m", "host_policy": false})
	got = m.mustRequest(logical.ReadOperation, "role/keylime", nil).Data
	if got["token_ttl"] != int64(300) || got["host_policy"] != false || !slices.Equal(got["pcrs"].([]int), []int{0, 7}) {
		t.Errorf("after a change: %v", got)
	}
	m.write("role/keylime", map[string]any{"token_type": "default", "token_ttl": 0})
	got = m.mustRequest(logical.ReadOperation, "role/keylime", nil).Data
	if got["token_type"] != "batch" || got["token_ttl"] != int64(120) {
		t.Errorf("default is %v for %v", got["token_type"], got["token_ttl"])
	}
	m.mustRequest(logical.DeleteOperation, "role/keylime", nil)
	if resp := m.mustRequest(logical.ReadOperation, "role/keylime", nil); resp != nil {
		t.Errorf("deleted role: %v", resp)
	}
}

func TestInvalidRoleIsRejected(t *testing.T) {
	m := newTestMount(t, new(logical.InmemStorage), "mount-1")
	for _, data := range []map[string]any{
		{},
		{"way_in": "allow-list", "pcrs": ""},
		{"way_in": "allow-list", "pcrs": []int{24}},
		{"way_in": "allow-list", "pcrs": []int{-1}},
		{"way_in": "allow-list", "pcrs": []int{7, 7}},
		{"way_in": "allow-list", "pcrs": []int{7}, "pcr_bank": "sha1"},
		{"way_in": "allow-list", "pcrs": []int{7}, "token_ttl": "16m"},
		{"way_in": "allow-list", "pcrs": []int{7}, "token_max_ttl": "16m"},
		{"way_in": "allow-list", "pcrs": []int{7}, "token_explicit_max_ttl": "16m"},
		{"way_in": "allow-list", "pcrs": []int{7}, "token_max_ttl": "1m"},
		{"way_in": "allow-list", "pcrs": []int{7}, "token_period": "5m"},
		{"way_in": "allow-list", "pcrs": []int{7}, "token_period": "5m", "token_type": "service"},
		{"way_in": "allow-list", "pcrs": []int{7}, "token_num_uses": 3},
		{"way_in": "allow-list", "pcrs": []int{7}, "token_type": "default", "token_num_uses": 3},
		{"way_in": "allow-list", "pcrs": []int{7}, "token_type": "eternal"},
		{"way_in": "allow-list", "pcrs": []int{7}, "token_policies": "a,root"},
		{"way_in": "allow-list", "pcrs": []int{7}, "token_policies": "ROOT"},
	} {
		m.wantUserError(logical.CreateOperation, "role/keylime", data)
	}
	m.wantUserError(logical.CreateOperation, "role/"+strings.Repeat("a", 129), map[string]any{"way_in": "allow-list", "pcrs": "7"})
	if len(m.storedKeys()) != 0 {
		t.Errorf("stored: %v", m.storedKeys())
	}
}

func sequentialTPMID(i int) string { return fmt.Sprintf("sha256-%064x", i) }

func TestHostCRUD(t *testing.T) {
	for name, s := range testStorages(t) {
		t.Run(name, func(t *testing.T) {
			m := newTestMount(t, s, "mount-1")
			digest := strings.Repeat("AB", 32)
			m.write("role/keylime", map[string]any{"way_in": "allow-list", "pcrs": "7"})
			if resp := m.mustRequest(logical.CreateOperation, "host/spire", map[string]any{
				"tpm_ids": []string{sequentialTPMID(1), sequentialTPMID(2)}, "roles": "keylime", "pcr_digests": digest,
			}); resp != nil {
				t.Errorf("unexpected response to a write: %v", resp)
			}
			got := m.mustRequest(logical.ReadOperation, "host/spire", nil).Data
			if got["state"] != "active" || got["way_in"] != "allow-list" || got["pcr_digests"].([]string)[0] != strings.ToLower(digest) {
				t.Errorf("got %v", got)
			}
			m.write("host/spire", map[string]any{"pcr_digests": ""})
			got = m.mustRequest(logical.ReadOperation, "host/spire", nil).Data
			if len(got["pcr_digests"].([]string)) != 0 || len(got["roles"].([]string)) != 1 {
				t.Errorf("got %v", got)
			}
			// A TPM ID belongs to one host, even if it is only reserved. After it is removed from
			// the host, its tombstone blocks it.
			if text := m.wantUserError(logical.CreateOperation, "host/auth", map[string]any{"tpm_ids": sequentialTPMID(2)}); !strings.Contains(text, "spire") {
				t.Errorf("got error %q", text)
			}
			if resp := m.mustRequest(logical.ReadOperation, "host/auth", nil); resp != nil {
				t.Errorf("a refused host is there: %v", resp)
			}
			m.write("host/spire", map[string]any{"tpm_ids": sequentialTPMID(1)})
			if text := m.wantUserError(logical.CreateOperation, "host/auth", map[string]any{"tpm_ids": sequentialTPMID(2)}); !strings.Contains(text, "removed from host spire") {
				t.Errorf("got error %q", text)
			}
			m.mustRequest(logical.DeleteOperation, "tombstone/"+sequentialTPMID(2), nil)
			m.mustRequest(logical.CreateOperation, "host/auth", map[string]any{"tpm_ids": sequentialTPMID(2)})
			m.mustRequest(logical.DeleteOperation, "host/spire", nil)
			m.mustRequest(logical.DeleteOperation, "host/auth", nil)
			for i := range 2 {
				m.mustRequest(logical.DeleteOperation, "tombstone/"+sequentialTPMID(i+1), nil)
			}
			m.mustRequest(logical.DeleteOperation, "role/keylime", nil)
			if !slices.Equal(m.storedKeys(), []string{changesKey}) {
				t.Errorf("left behind: %v", m.storedKeys())
			}
		})
	}
}

// Once the host and its tombstone are deleted, no record of the TPM may remain.
func TestDeletingHostRemovesPinnedAK(t *testing.T) {
	for name, s := range testStorages(t) {
		t.Run(name, func(t *testing.T) {
			f := newLoginFixture(t, s)
			before := f.storedKeys()
			f.mustRequest(logical.DeleteOperation, "host/spire", nil)
			f.deleteTombstone(f.spireTPM)
			keysWithoutHost := f.storedKeys()
			f.write("host/spire", map[string]any{"tpm_ids": f.tpmID(f.spireTPM), "roles": "keylime"})
			f.mustLogin(f.spireTPM, "keylime")
			if len(f.storedKeys()) != len(before)+2 {
				t.Fatalf("stored: %v", f.storedKeys())
			}
			f.mustRequest(logical.DeleteOperation, "host/spire", nil)
			f.deleteTombstone(f.spireTPM)
			if !slices.Equal(f.storedKeys(), keysWithoutHost) {
				t.Errorf("left behind: %v", f.storedKeys())
			}
		})
	}
}

// A machine that switches to its other EK presents the same AK as before. The AK must therefore be
// unpinned from the previous EK, which is now reserved.
func TestReservingTPMIDUnpinsAK(t *testing.T) {
	for name, s := range testStorages(t) {
		t.Run(name, func(t *testing.T) {
			f := newLoginFixture(t, s)
			f.mustLogin(f.spireTPM, "keylime")
			f.otherTPM.StealAK(f.spireTPM)
			f.write("host/spire", map[string]any{"tpm_ids": []string{f.tpmID(f.otherTPM), f.tpmID(f.spireTPM)}})
			f.mustLogin(f.otherTPM, "keylime")
			f.wantLoginRejected(f.spireTPM, "keylime", attest.RuleTPMTaken)
		})
	}
}

// Role names are converted to lower case in a host record, as they are in the path of a role.
func TestHostRolesAreLowerCase(t *testing.T) {
	f := newInmemLoginFixture(t)
	f.write("host/spire", map[string]any{"roles": "Keylime"})
	f.mustLogin(f.spireTPM, "keylime")
}

func TestUnknownFieldsCauseWarning(t *testing.T) {
	f := newInmemLoginFixture(t)
	for path, data := range map[string]map[string]any{
		"config":       {"audience": testAudience},
		"role/keylime": {"always_activat": true},
		"host/spire":   {"pcr_digest": "", "pcr_digests": strings.Repeat("ab", 32)},
	} {
		if resp := f.write(path, data); resp == nil || !strings.Contains(strings.Join(resp.Warnings, "\n"), "ignored") {
			t.Errorf("%s: %+v", path, resp)
		}
	}
	for path, data := range map[string]map[string]any{
		"config": {"audiences": testAudience}, "host/spire": {"roles": "keylime"},
	} {
		if resp := f.write(path, data); resp != nil {
			t.Errorf("%s: unexpected response %+v", path, resp)
		}
	}
}

func TestResettablePCRsCauseWarning(t *testing.T) {
	f := newInmemLoginFixture(t)
	for pcrs, want := range map[string]int{"0,7,20": 0, "7,16": 1, "21,22,23": 3} {
		resp := f.write("role/keylime", map[string]any{"pcrs": pcrs})
		if got := strings.Count(strings.Join(resp.Warnings, "\n"), "can be reset"); got != want {
			t.Errorf("%s: %d warnings, want %d", pcrs, got, want)
		}
	}
}

func TestInvalidHostIsRejected(t *testing.T) {
	m := newTestMount(t, new(logical.InmemStorage), "mount-1")
	for _, name := range []string{"root", "default", "Spire", "a_b", "a.b", strings.Repeat("a", 64)} {
		m.wantUserError(logical.CreateOperation, "host/"+name, map[string]any{"tpm_ids": sequentialTPMID(1)})
		// Deleting an invalid name must fail, instead of appearing to succeed.
		m.wantUserError(logical.DeleteOperation, "host/"+name, nil)
	}
	var tooMany []string
	for i := range maxTPMIDs + 1 {
		tooMany = append(tooMany, sequentialTPMID(i))
	}
	for _, data := range []map[string]any{
		{},
		{"tpm_ids": ""},
		{"tpm_ids": "sha256-AB"},
		{"tpm_ids": tooMany},
		{"tpm_ids": sequentialTPMID(1), "pcr_digests": "ab"},
		{"tpm_ids": sequentialTPMID(1), "pcr_digests": strings.Repeat("xy", 32)},
		{"tpm_ids": sequentialTPMID(1), "roles": slices.Collect(func(yield func(string) bool) {
			for i := range maxHostRoles + 1 {
				if !yield(fmt.Sprint("r", i)) {
					return
				}
			}
		})},
	} {
		m.wantUserError(logical.CreateOperation, "host/spire", data)
	}
	if len(m.storedKeys()) != 0 {
		t.Errorf("stored: %v", m.storedKeys())
	}
}

func TestListPagination(t *testing.T) {
	m := newTestMount(t, new(logical.InmemStorage), "mount-1")
	for i, name := range []string{"a", "b", "c"} {
		m.mustRequest(logical.CreateOperation, "host/"+name, map[string]any{"tpm_ids": sequentialTPMID(i)})
		m.mustRequest(logical.CreateOperation, "role/"+name, map[string]any{"way_in": "allow-list", "pcrs": "7"})
	}
	for _, path := range []string{"host/", "role/"} {
		for _, tc := range []struct {
			data map[string]any
			want []string
		}{
			{nil, []string{"a", "b", "c"}},
			{map[string]any{"limit": 2}, []string{"a", "b"}},
			{map[string]any{"after": "a", "limit": 1}, []string{"b"}},
			{map[string]any{"after": "b", "limit": 0}, []string{"c"}},
		} {
			got := m.mustRequest(logical.ListOperation, path, tc.data)
			if !slices.Equal(got.Data["keys"].([]string), tc.want) {
				t.Errorf("%s with %v: %v", path, tc.data, got.Data)
			}
		}
	}
}

func TestExistenceChecks(t *testing.T) {
	f := newInmemLoginFixture(t)
	for path, want := range map[string]bool{
		"host/spire": true, "host/auth": false, "role/keylime": true, "role/other": false,
	} {
		found, exists, err := f.backend.HandleExistenceCheck(t.Context(), &logical.Request{
			Operation: logical.CreateOperation, Path: path, Storage: f.storage,
		})
		if err != nil || !found || exists != want {
			t.Errorf("%s: %v, %v, %v", path, found, exists, err)
		}
	}
}

// Every path needs a synopsis and a description, and every write operation must be forwarded to the
// active node.
func TestPathsFollowOpenBaoConventions(t *testing.T) {
	f := newInmemLoginFixture(t)
	if f.backend.Type() != logical.TypeCredential || f.backend.PluginVersion().Version != Version {
		t.Errorf("type %s, version %v", f.backend.Type(), f.backend.PluginVersion())
	}
	for _, path := range f.backend.Paths {
		if path.HelpSynopsis == "" || path.HelpDescription == "" || path.DisplayAttrs.OperationPrefix != "tpm" {
			t.Errorf("%s has no help or no OpenAPI name", path.Pattern)
		}
		for op, handler := range path.Operations {
			p := handler.Properties()
			reads := slices.Contains([]logical.Operation{
				logical.ReadOperation, logical.ListOperation, logical.ResolveRoleOperation,
			}, op)
			// Some reads are forwarded too, because they need the active node's in-memory state.
			if p.Summary == "" || !reads && !p.ForwardPerformanceStandby || reads == p.ForwardPerformanceSecondary {
				t.Errorf("%s %s: %+v", op, path.Pattern, p)
			}
		}
	}
	for _, path := range f.backend.SpecialPaths().Unauthenticated {
		if path != challengePath && path != loginPath && path != joinPath+"*" {
			t.Errorf("%s needs no token", path)
		}
	}
}

// TestResponseSchemas checks the main responses strictly against their documented schemas.
func TestResponseSchemas(t *testing.T) {
	f := newInmemLoginFixture(t)
	c := f.mustRequest(logical.UpdateOperation, challengePath, requestData(t, f.spireTPM.Request("keylime")))
	for path, data := range map[string]map[string]any{
		"config":       f.mustRequest(logical.ReadOperation, "config", nil).Data,
		"role/keylime": f.mustRequest(logical.ReadOperation, "role/keylime", nil).Data,
		"host/spire":   f.mustRequest(logical.ReadOperation, "host/spire", nil).Data,
		challengePath:  c.Data,
	} {
		op := logical.ReadOperation
		if path == challengePath {
			op = logical.UpdateOperation
		}
		schema := f.backend.Route(path).Operations[op].Properties().Responses[200][0].Fields
		d := framework.FieldData{Raw: data, Schema: schema}
		if err := d.ValidateStrict(); err != nil {
			t.Errorf("%s: %v", path, err)
		}
		for field := range data {
			if schema[field] == nil {
				t.Errorf("%s answers %s, which is not documented", path, field)
			}
		}
	}
}

func TestRiskyWritesReturnWarnings(t *testing.T) {
	f := newTxFleetFixture(t)
	oldID, newID := sequentialTPMID(1), sequentialTPMID(2)
	f.write("host/spire", map[string]any{"tpm_ids": oldID, "roles": "allow-list"})
	f.write("host/auth", map[string]any{"tpm_ids": []string{sequentialTPMID(5), sequentialTPMID(6)}, "roles": "allow-list"})
	f.wantPending(f.newTPM(), loginAs(methodPending))
	for name, tc := range map[string]struct {
		request     func() *logical.Response
		wantWarning string
	}{
		"role of a host": {func() *logical.Response {
			return f.write("host/new", map[string]any{"tpm_ids": sequentialTPMID(3), "roles": "allow-list,nope"})
		}, "unknown roles: nope"},
		"role of a ticket": {func() *logical.Response {
			return f.requestWrappedTicket(map[string]any{"host": "t1", "role": "ticket", "roles": "ticket,nope", "tpm_id": sequentialTPMID(9)})
		}, "unknown roles: nope"},
		"any TPM": {func() *logical.Response {
			return f.requestWrappedTicket(map[string]any{"host": "t2", "role": "ticket", "any_tpm": true})
		}, "any_tpm"},
		"role of an inventory": {func() *logical.Response {
			return f.write("inventory", map[string]any{"dry_run": true, "hosts": []any{map[string]any{"name": "x", "tpm_ids": sequentialTPMID(4), "roles": "nope"}}})
		}, "unknown roles: nope"},
		"TPM replaced by an inventory": {func() *logical.Response {
			return f.write("inventory", map[string]any{"dry_run": true, "hosts": []any{map[string]any{"name": "spire", "tpm_ids": sequentialTPMID(8)}}})
		}, "log in with another TPM (1), and whose previous TPMs are blocked or reserved: spire"},
		"given up": {func() *logical.Response {
			return f.write("host/spire", map[string]any{"tpm_ids": newID})
		}, "tombstone/" + oldID},
		"reserved": {func() *logical.Response {
			return f.write("host/auth", map[string]any{"tpm_ids": []string{sequentialTPMID(6), sequentialTPMID(5)}})
		}, sequentialTPMID(5) + " is now a reserved TPM ID"},
		"no baseline": {func() *logical.Response {
			return f.write("role/boot", map[string]any{"way_in": "allow-list", "pcrs": "7", "baselines": "nope", "pcr_values": "enforce"})
		}, "unknown baselines: nope"},
	} {
		resp := tc.request()
		if resp == nil || !strings.Contains(strings.Join(resp.Warnings, "\n"), tc.wantWarning) {
			t.Errorf("%s: %+v", name, resp)
		}
	}
	f.write("role/used", map[string]any{"way_in": "allow-list", "pcrs": "7", "baselines": "fleet", "pcr_values": "enforce"})
	f.write("baseline/fleet", map[string]any{"components": ""})
	resp := f.mustRequest(logical.DeleteOperation, "baseline/fleet", nil)
	if resp == nil || len(resp.Warnings) != 1 || !strings.Contains(resp.Warnings[0], "still used by roles: used") {
		t.Errorf("baseline that is used: %+v", resp)
	}
	f.write("baseline/unused", map[string]any{"components": ""})
	if resp := f.mustRequest(logical.DeleteOperation, "baseline/unused", nil); resp != nil {
		t.Errorf("unused baseline: %+v", resp)
	}
	f.wantUserError(logical.UpdateOperation, "host/spire/replace", map[string]any{"tpm_ids": newID})
}

// A duration that is out of range must be rejected, not truncated or allowed to overflow.
func TestOutOfRangeDurationsAreRejected(t *testing.T) {
	f := newBootFixture(t, monitorAllChecks)
	_, _, err := f.tryLogin(f.spireTPM, "boot")
	must.OK(t, err)
	promotion := map[string]any{"host": "spire", "role": "boot", "state_id": f.readVerdict("spire", "boot").StateID}
	for _, seconds := range []int{-1, math.MaxInt, math.MaxInt/1_000_000_000 + 1, 1 << 55, math.MinInt} {
		promotion["ttl"] = seconds
		f.wantUserError(logical.UpdateOperation, "baseline/fleet/promote", promotion)
		f.wantUserError(logical.UpdateOperation, "role/boot", map[string]any{"renew_after": seconds})
	}
	promotion["ttl"] = int(maxEntryTTL.Seconds())
	f.write("baseline/fleet/promote", promotion)
	f.write("role/boot", map[string]any{"renew_after": int(maxRenewAfter.Seconds())})
}
