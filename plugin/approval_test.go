// SPDX-License-Identifier: Apache-2.0

package plugin

import (
	"context"
	"maps"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/openbao/openbao/sdk/v2/logical"
	"github.com/openbao/openbao/sdk/v2/physical/inmem"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/attest/attacker"
	"funlab.casa/omen/internal/testutil/must"
)

func codeOf(t testing.TB, tpm *attacker.TPM) string {
	t.Helper()
	return attest.TPMID(idOf(t, tpm)).Code().String()
}

// approves approves a code that must be taken, and gives the TPM ID that waited.
func (f *fleet) approves(name, code string) string {
	f.t.Helper()
	data := f.write(approvalPrefix+name, map[string]any{"code": code, "roles": "pending,allow-list"}).Data
	id, _ := data["tpm_id"].(string)
	if data["approved"] != (id != "") || (data["expires"] == "") != (id != "") {
		f.t.Fatalf("answered %v", data)
	}
	return id
}

// wantApprovals fails unless these wait, each with its place in the index.
func (f *fleet) wantApprovals(hosts ...string) {
	f.t.Helper()
	var there, coded []string
	for _, key := range f.keys() {
		if name, ok := strings.CutPrefix(key, approvalPrefix); ok {
			there = append(there, name)
		}
		if strings.HasPrefix(key, codePrefix) {
			o, err := load[owner](f.t.Context(), f.s, key)
			must.OK(f.t, err)
			coded = append(coded, o.Host)
		}
	}
	slices.Sort(coded)
	if !slices.Equal(there, hosts) || !slices.Equal(coded, hosts) {
		f.t.Fatalf("approved: %v, by code: %v, want %v", there, coded, hosts)
	}
}

// A TPM whose code was approved is the host in its first login.
func TestApprovalBeforeTheTPM(t *testing.T) {
	eachStorage(t, func(t *testing.T, f *fleet) {
		tpm := f.tpm()
		if id := f.approves("web5", " "+strings.ToUpper(codeOf(t, tpm))); id != "" {
			t.Errorf("%s waits", id)
		}
		record := f.read(approvalPrefix + "web5")
		if record["code"] != codeOf(t, tpm) || !slices.Equal(record["roles"].([]string), []string{"pending", "allow-list"}) || record["expires"] == "" {
			t.Errorf("approval is %v", record)
		}
		list := f.must(logical.ListOperation, approvalPrefix, nil).Data
		if info := list["key_info"].(map[string]any)["web5"].(map[string]any); info["code"] != record["code"] {
			t.Errorf("listed: %v", list)
		}
		l := to(byPending)
		l.WantedName = "another"
		if host := f.gets(tpm, l); host != "web5" {
			t.Errorf("it is host %s", host)
		}
		h := f.read("host/web5")
		if ids := h["tpm_ids"].([]attest.TPMID); len(ids) != 1 || string(ids[0]) != idOf(t, tpm) || h["way_in"] != "pending" || h["state"] != "active" {
			t.Errorf("host is %v", h)
		}
		f.wantApprovals()
		before := f.content()
		f.gets(tpm, to(byAllowList))
		f.wantContent(before)
	})
}

// A TPM that waits already is the host when the answer is there.
func TestApprovalAfterTheTPM(t *testing.T) {
	eachStorage(t, func(t *testing.T, f *fleet) {
		tpm, other := f.tpm(), f.tpm()
		f.waits(tpm, to(byPending))
		f.waits(other, to(byPending))
		f.approves("web5", codeOf(t, f.tpm())) // a mistake, mended by the next one
		if id := f.approves("web5", strings.ReplaceAll(codeOf(t, tpm), "-", "")); id != idOf(t, tpm) {
			t.Errorf("approved: %q", id)
		}
		f.wantApprovals()
		if waiting := f.must(logical.ListOperation, pendingPrefix, nil).Data["keys"].([]string); !slices.Equal(waiting, []string{idOf(t, other)}) {
			t.Errorf("waiting: %v", waiting)
		}
		if host := f.gets(tpm, to(byPending)); host != "web5" {
			t.Errorf("it is host %s", host)
		}
	})
}

// Of two TPMs with one code neither is approved: an operator has to look.
func TestApprovalOfTwoTPMs(t *testing.T) {
	eachStorage(t, func(t *testing.T, f *fleet) {
		tpm := f.tpm()
		f.waits(tpm, to(byPending))
		twin := pendingPrefix + idOf(t, tpm)[:len("sha256-")+20] + strings.Repeat("0", 44)
		must.OK(t, save(t.Context(), f.s, twin, &pending{Role: "pending"}))
		before := f.content()
		said := f.refuses(logical.UpdateOperation, approvalPrefix+"web5", map[string]any{"code": codeOf(t, tpm), "roles": "pending"})
		if !strings.Contains(said, "none was approved") || !strings.Contains(said, "/approve") {
			t.Errorf("an operator hears %q", said)
		}
		f.wantContent(before)
	})
}

// An approval that waits opens the door to its TPM alone, certified and proven in full.
func TestApprovalLetsNoStrangerIn(t *testing.T) {
	eachStorage(t, func(t *testing.T, f *fleet) {
		tpm := f.tpm()
		f.approves("web5", codeOf(t, tpm))
		f.waits(f.tpm(), to(byPending))
		f.fails(tpm.Bare(), to(byPending), attest.RuleEKCertificate) // a key that somebody made to have the code
		lie := to(byPending)
		lie.Secret = make([]byte, attest.SecretSize)
		f.fails(tpm, lie, attest.RuleEKAK)
		f.fails(tpm, to(byAllowList), attest.RuleHostUnknown)
		f.fails(tpm, to(byTicket), attest.RuleHostUnknown)
		f.write("role/other", map[string]any{"way_in": "pending", "ek_classes": "virtual", "pcrs": "7"})
		f.fails(tpm, attacker.Login{Role: "other", Audience: audience}, attest.RuleRole)
		f.write("role/pending", map[string]any{"secure_boot": "enforce"})
		f.wantRule(f.attest(tpm, to(byPending)), attest.RuleEventLog)
		f.wantApprovals("web5")
		f.write("role/pending", map[string]any{"secure_boot": "off"})
		f.gets(tpm, to(byPending))
	})
}

// What OpenBao asks about a login beforehand uses no approval.
func TestApprovalIsNotUsedByLookingAhead(t *testing.T) {
	f := newTransactionalFleet(t)
	tpm := f.tpm()
	f.approves("web5", codeOf(t, tpm))
	_, data := f.answered(tpm, to(byPending))
	before := f.content()
	for _, op := range []logical.Operation{logical.AliasLookaheadOperation, logical.ResolveRoleOperation} {
		f.must(op, loginPath, maps.Clone(data))
	}
	f.wantContent(before)
	f.must(logical.UpdateOperation, loginPath, data)
	f.wantApprovals()
}

// An approval never changes a host that is there, and goes when the host is made otherwise.
func TestApprovalNeverChangesAHost(t *testing.T) {
	eachStorage(t, func(t *testing.T, f *fleet) {
		host, tpm := f.tpm(), f.tpm()
		f.enrol("web5", host)
		before := f.content()
		for name, code := range map[string]string{"web5": codeOf(t, tpm), "web6": codeOf(t, host)} {
			said := f.refuses(logical.UpdateOperation, approvalPrefix+name, map[string]any{"code": code, "roles": "pending"})
			if !strings.Contains(said, "host web5") {
				t.Errorf("an operator hears %q", said)
			}
		}
		f.wantContent(before)
		f.approves("web6", codeOf(t, tpm))
		record, err := load[approval](t.Context(), f.s, approvalPrefix+"web6")
		must.OK(t, err)
		f.enrol("web6", f.tpm())
		f.wantApprovals()
		must.OK(t, record.keep(t.Context(), f.s, "web6")) // as beside a plugin that knows no approvals
		f.cold()
		f.fails(tpm, to(byPending), attest.RuleNameTaken)
	})
}

// Who was denied or given up stays out, whether the approval or the tombstone came first.
func TestApprovalOfATombstonedTPM(t *testing.T) {
	eachStorage(t, func(t *testing.T, f *fleet) {
		tpm := f.tpm()
		f.approves("web5", codeOf(t, tpm))
		f.enrol("gone", tpm)
		f.must(logical.DeleteOperation, "host/gone", nil)
		f.fails(tpm, to(byPending), attest.RuleHostDisabled)
		said := f.refuses(logical.UpdateOperation, approvalPrefix+"web5", map[string]any{"code": codeOf(t, tpm), "roles": "pending"})
		if !strings.Contains(said, "tombstone") {
			t.Errorf("an operator hears %q", said)
		}
		f.must(logical.DeleteOperation, tombstonePrefix+idOf(t, tpm), nil)
		f.gets(tpm, to(byPending))
	})
}

// An approval waits as long as it says. Then the TPM is one that nobody has approved, and
// the code is free.
func TestApprovalExpires(t *testing.T) {
	eachStorage(t, func(t *testing.T, f *fleet) {
		now := time.Now()
		f.b.wallClock = func() time.Time { return now }
		tpm, late := f.tpm(), f.tpm()
		f.approves("web5", codeOf(t, tpm))
		f.approves("web7", codeOf(t, late))
		said := f.refuses(logical.UpdateOperation, approvalPrefix+"web6", map[string]any{"code": codeOf(t, tpm), "roles": "pending"})
		if !strings.Contains(said, "web5") {
			t.Errorf("an operator hears %q", said)
		}
		now = now.Add(time.Hour)
		f.waits(late, to(byPending))
		f.approves("web6", codeOf(t, tpm))
		f.wantApprovals("web6", "web7")
		if removed := f.must(logical.UpdateOperation, "tidy", nil).Data["approvals"]; removed != 1 {
			t.Errorf("tidy removed %v approvals", removed)
		}
		f.wantApprovals("web6")
		f.must(logical.DeleteOperation, approvalPrefix+"web6", nil)
		f.wantApprovals()
		f.waits(tpm, to(byPending))
	})
}

func TestApprovalRefuses(t *testing.T) {
	f := newTransactionalFleet(t)
	code := codeOf(t, f.tpm())
	before := f.content()
	for name, data := range map[string]map[string]any{
		"no code": {"roles": "pending"}, "a whole TPM ID": {"code": idOf(t, f.tpm()), "roles": "pending"},
		"no role": {"code": code}, "no role to log in with": {"code": code, "roles": "allow-list,ticket,missing"},
		"for ever": {"code": code, "roles": "pending", "ttl": "25h"}, "for no time": {"code": code, "roles": "pending", "ttl": 0},
	} {
		t.Run(name, func(*testing.T) { f.refuses(logical.UpdateOperation, approvalPrefix+"web5", data) })
	}
	f.refuses(logical.UpdateOperation, approvalPrefix+"web5.example.test", map[string]any{"code": code, "roles": "pending"})
	f.wantContent(before)
}

// TPM and approval that meet find each other, whoever comes first.
func TestApprovalRace(t *testing.T) {
	eachStorage(t, func(t *testing.T, f *fleet) {
		for range 20 {
			tpm := f.tpm()
			_, data := f.answered(tpm, to(byPending))
			var wg sync.WaitGroup
			for path, data := range map[string]map[string]any{
				loginPath: data, approvalPrefix + "web5": {"code": codeOf(t, tpm), "roles": "pending"},
			} {
				wg.Go(func() {
					resp, err := f.b.HandleRequest(context.Background(), &logical.Request{
						Operation: logical.UpdateOperation, Path: path, Data: data, Storage: f.s,
					})
					if path != loginPath && (err != nil || resp.IsError()) {
						t.Errorf("approval: %v, %v", err, resp)
					}
				})
			}
			wg.Wait()
			f.wantApprovals()
			if host := f.gets(tpm, to(byPending)); host != "web5" {
				t.Errorf("it is host %s", host)
			}
			f.must(logical.DeleteOperation, "host/web5", nil)
		}
	})
}

// Approval, host record, indexes and pin change together or not at all.
func TestApprovalIsAllOrNothing(t *testing.T) {
	physical, err := inmem.NewInmem(nil, nil)
	must.OK(t, err)
	s := &halting{TransactionalStorage: logical.NewLogicalStorage(physical).(logical.TransactionalStorage)}
	f := newFleet(t, s)
	tpm := f.tpm()
	f.approves("web5", codeOf(t, tpm))
	before := f.content()
	for n := 1; ; n++ { // index, host record, pin, index of AKs
		_, data := f.answered(tpm, to(byPending))
		s.puts = n
		resp, err := f.request(logical.UpdateOperation, loginPath, data)
		if err == nil {
			if n != 5 {
				t.Errorf("%d writes", n-1)
			}
			break
		}
		if resp != nil {
			t.Fatalf("write %d failed, and there is %v", n, resp)
		}
		f.wantContent(before)
	}
	f.wantApprovals()
}
