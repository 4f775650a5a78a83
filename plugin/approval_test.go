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
	"funlab.casa/omen/internal/testutil/attacker"
	"funlab.casa/omen/internal/testutil/must"
)

func approvalCodeOf(t testing.TB, tpm *attacker.TPM) string {
	t.Helper()
	return attest.TPMID(tpmIDOf(t, tpm)).Code().String()
}

// mustApprove approves a TPM's code for the named host. It returns the ID of the pending TPM that
// was enrolled, or "" if no TPM was waiting and the approval was stored.
func (f *fleetFixture) mustApprove(name, code string) string {
	f.t.Helper()
	data := f.write(approvalPrefix+name, map[string]any{"code": code, "roles": "pending,allow-list"}).Data
	id, _ := data["tpm_id"].(string)
	if data["approved"] != (id != "") || (data["expires"] == "") != (id != "") {
		f.t.Fatalf("answered %v", data)
	}
	return id
}

// wantApprovals checks that exactly these hosts have an approval, each with its index entry.
func (f *fleetFixture) wantApprovals(hosts ...string) {
	f.t.Helper()
	var stored, indexed []string
	for _, key := range f.storedKeys() {
		if name, ok := strings.CutPrefix(key, approvalPrefix); ok {
			stored = append(stored, name)
		}
		if strings.HasPrefix(key, codePrefix) {
			ref, err := load[hostRef](f.t.Context(), f.storage, key)
			must.OK(f.t, err)
			indexed = append(indexed, ref.Host)
		}
	}
	slices.Sort(indexed)
	if !slices.Equal(stored, hosts) || !slices.Equal(indexed, hosts) {
		f.t.Fatalf("approved: %v, by code: %v, want %v", stored, indexed, hosts)
	}
}

func TestApprovalEnrolsTPMOnFirstLogin(t *testing.T) {
	forEachStorage(t, func(t *testing.T, f *fleetFixture) {
		tpm := f.newTPM()
		if id := f.mustApprove("web5", " "+strings.ToUpper(approvalCodeOf(t, tpm))); id != "" {
			t.Errorf("%s was unexpectedly pending", id)
		}
		record := f.read(approvalPrefix + "web5")
		if record["code"] != approvalCodeOf(t, tpm) || !slices.Equal(record["roles"].([]string), []string{"pending", "allow-list"}) || record["expires"] == "" {
			t.Errorf("approval is %v", record)
		}
		list := f.mustRequest(logical.ListOperation, approvalPrefix, nil).Data
		if info := list["key_info"].(map[string]any)["web5"].(map[string]any); info["code"] != record["code"] {
			t.Errorf("listed: %v", list)
		}
		l := loginAs(methodPending)
		l.WantedName = "another"
		if host := f.mustLogin(tpm, l); host != "web5" {
			t.Errorf("logged in as host %s", host)
		}
		h := f.read("host/web5")
		if ids := h["tpm_ids"].([]attest.TPMID); len(ids) != 1 || string(ids[0]) != tpmIDOf(t, tpm) || h["way_in"] != "pending" || h["state"] != "active" {
			t.Errorf("host is %v", h)
		}
		f.wantApprovals()
		before := f.snapshot()
		f.mustLogin(tpm, loginAs(methodAllowList))
		f.wantStorageUnchanged(before)
	})
}

func TestApprovalEnrolsPendingTPMImmediately(t *testing.T) {
	forEachStorage(t, func(t *testing.T, f *fleetFixture) {
		tpm, other := f.newTPM(), f.newTPM()
		f.wantPending(tpm, loginAs(methodPending))
		f.wantPending(other, loginAs(methodPending))
		// Approve a wrong code first. The next approval replaces it.
		f.mustApprove("web5", approvalCodeOf(t, f.newTPM()))
		if id := f.mustApprove("web5", strings.ReplaceAll(approvalCodeOf(t, tpm), "-", "")); id != tpmIDOf(t, tpm) {
			t.Errorf("approved: %q", id)
		}
		f.wantApprovals()
		if waiting := f.mustRequest(logical.ListOperation, pendingPrefix, nil).Data["keys"].([]string); !slices.Equal(waiting, []string{tpmIDOf(t, other)}) {
			t.Errorf("waiting: %v", waiting)
		}
		if host := f.mustLogin(tpm, loginAs(methodPending)); host != "web5" {
			t.Errorf("logged in as host %s", host)
		}
	})
}

// If two pending TPMs have the same code, neither is approved, and the operator must choose by full
// TPM ID.
func TestApprovalRejectsAmbiguousCode(t *testing.T) {
	forEachStorage(t, func(t *testing.T, f *fleetFixture) {
		tpm := f.newTPM()
		f.wantPending(tpm, loginAs(methodPending))
		collidingKey := pendingPrefix + tpmIDOf(t, tpm)[:len("sha256-")+20] + strings.Repeat("0", 44)
		must.OK(t, save(t.Context(), f.storage, collidingKey, &pendingTPM{Role: "pending"}))
		before := f.snapshot()
		msg := f.wantUserError(logical.UpdateOperation, approvalPrefix+"web5", map[string]any{"code": approvalCodeOf(t, tpm), "roles": "pending"})
		if !strings.Contains(msg, "none was approved") || !strings.Contains(msg, "/approve") {
			t.Errorf("got error %q", msg)
		}
		f.wantStorageUnchanged(before)
	})
}

// A stored approval admits only the TPM with that code, and only with a certified EK and a complete
// proof.
func TestApprovalRequiresProofFromApprovedTPM(t *testing.T) {
	forEachStorage(t, func(t *testing.T, f *fleetFixture) {
		tpm := f.newTPM()
		f.mustApprove("web5", approvalCodeOf(t, tpm))
		f.wantPending(f.newTPM(), loginAs(methodPending))
		// Without a certificate, an attacker could generate an EK that has the approved code.
		f.wantLoginRejected(tpm.WithoutCertificate(), loginAs(methodPending), attest.RuleEKCertificate)
		wrongSecret := loginAs(methodPending)
		wrongSecret.Secret = make([]byte, attest.SecretSize)
		f.wantLoginRejected(tpm, wrongSecret, attest.RuleEKAK)
		f.wantLoginRejected(tpm, loginAs(methodAllowList), attest.RuleHostUnknown)
		f.wantLoginRejected(tpm, loginAs(methodTicket), attest.RuleHostUnknown)
		f.write("role/other", map[string]any{"way_in": "pending", "ek_classes": "virtual", "pcrs": "7"})
		f.wantLoginRejected(tpm, attacker.Login{Role: "other", Audience: testAudience}, attest.RuleRole)
		f.write("role/pending", map[string]any{"secure_boot": "enforce"})
		f.wantRule(f.tryLogin(tpm, loginAs(methodPending)), attest.RuleEventLog)
		f.wantApprovals("web5")
		f.write("role/pending", map[string]any{"secure_boot": "off"})
		f.mustLogin(tpm, loginAs(methodPending))
	})
}

// The alias lookahead and role resolution that OpenBao runs before a login must not consume the
// approval.
func TestAliasLookaheadDoesNotConsumeApproval(t *testing.T) {
	f := newTxFleetFixture(t)
	tpm := f.newTPM()
	f.mustApprove("web5", approvalCodeOf(t, tpm))
	_, data := f.prepareLogin(tpm, loginAs(methodPending))
	before := f.snapshot()
	for _, op := range []logical.Operation{logical.AliasLookaheadOperation, logical.ResolveRoleOperation} {
		f.mustRequest(op, loginPath, maps.Clone(data))
	}
	f.wantStorageUnchanged(before)
	f.mustRequest(logical.UpdateOperation, loginPath, data)
	f.wantApprovals()
}

// An approval cannot modify an existing host, and is deleted if the host is created by another
// method.
func TestApprovalNeverChangesExistingHost(t *testing.T) {
	forEachStorage(t, func(t *testing.T, f *fleetFixture) {
		host, tpm := f.newTPM(), f.newTPM()
		f.enrol("web5", host)
		before := f.snapshot()
		for name, code := range map[string]string{"web5": approvalCodeOf(t, tpm), "web6": approvalCodeOf(t, host)} {
			msg := f.wantUserError(logical.UpdateOperation, approvalPrefix+name, map[string]any{"code": code, "roles": "pending"})
			if !strings.Contains(msg, "host web5") {
				t.Errorf("got error %q", msg)
			}
		}
		f.wantStorageUnchanged(before)
		f.mustApprove("web6", approvalCodeOf(t, tpm))
		record, err := load[approval](t.Context(), f.storage, approvalPrefix+"web6")
		must.OK(t, err)
		f.enrol("web6", f.newTPM())
		f.wantApprovals()
		// Simulate an older plugin, which creates hosts without deleting their approvals.
		must.OK(t, record.save(t.Context(), f.storage, "web6"))
		f.dropCache()
		f.wantLoginRejected(tpm, loginAs(methodPending), attest.RuleNameTaken)
	})
}

// A tombstone blocks the TPM regardless of whether it was created before or after the approval.
func TestApprovalDoesNotOverrideTombstone(t *testing.T) {
	forEachStorage(t, func(t *testing.T, f *fleetFixture) {
		tpm := f.newTPM()
		f.mustApprove("web5", approvalCodeOf(t, tpm))
		f.enrol("gone", tpm)
		f.mustRequest(logical.DeleteOperation, "host/gone", nil)
		f.wantLoginRejected(tpm, loginAs(methodPending), attest.RuleHostDisabled)
		msg := f.wantUserError(logical.UpdateOperation, approvalPrefix+"web5", map[string]any{"code": approvalCodeOf(t, tpm), "roles": "pending"})
		if !strings.Contains(msg, "tombstone") {
			t.Errorf("got error %q", msg)
		}
		f.mustRequest(logical.DeleteOperation, tombstonePrefix+tpmIDOf(t, tpm), nil)
		f.mustLogin(tpm, loginAs(methodPending))
	})
}

// Once an approval has expired, its TPM is queued like any other, and its code can be approved for
// another host.
func TestApprovalExpires(t *testing.T) {
	forEachStorage(t, func(t *testing.T, f *fleetFixture) {
		now := time.Now()
		f.backend.wallClock = func() time.Time { return now }
		tpm, lateTPM := f.newTPM(), f.newTPM()
		f.mustApprove("web5", approvalCodeOf(t, tpm))
		f.mustApprove("web7", approvalCodeOf(t, lateTPM))
		msg := f.wantUserError(logical.UpdateOperation, approvalPrefix+"web6", map[string]any{"code": approvalCodeOf(t, tpm), "roles": "pending"})
		if !strings.Contains(msg, "web5") {
			t.Errorf("got error %q", msg)
		}
		now = now.Add(time.Hour)
		f.wantPending(lateTPM, loginAs(methodPending))
		f.mustApprove("web6", approvalCodeOf(t, tpm))
		f.wantApprovals("web6", "web7")
		if removed := f.mustRequest(logical.UpdateOperation, "tidy", nil).Data["approvals"]; removed != 1 {
			t.Errorf("tidy removed %v approvals", removed)
		}
		f.wantApprovals("web6")
		f.mustRequest(logical.DeleteOperation, approvalPrefix+"web6", nil)
		f.wantApprovals()
		f.wantPending(tpm, loginAs(methodPending))
	})
}

func TestApprovalRejectsInvalidInput(t *testing.T) {
	f := newTxFleetFixture(t)
	code := approvalCodeOf(t, f.newTPM())
	before := f.snapshot()
	for name, data := range map[string]map[string]any{
		"no code": {"roles": "pending"}, "a whole TPM ID": {"code": tpmIDOf(t, f.newTPM()), "roles": "pending"},
		"no role": {"code": code}, "no role to log in with": {"code": code, "roles": "allow-list,ticket,missing"},
		"ttl too long": {"code": code, "roles": "pending", "ttl": "25h"}, "zero ttl": {"code": code, "roles": "pending", "ttl": 0},
	} {
		t.Run(name, func(*testing.T) { f.wantUserError(logical.UpdateOperation, approvalPrefix+"web5", data) })
	}
	f.wantUserError(logical.UpdateOperation, approvalPrefix+"web5.example.test", map[string]any{"code": code, "roles": "pending"})
	f.wantStorageUnchanged(before)
}

// The TPM must be enrolled regardless of whether the approval or the login is processed first.
func TestApprovalRacingLoginEnrolsHost(t *testing.T) {
	forEachStorage(t, func(t *testing.T, f *fleetFixture) {
		for range 20 {
			tpm := f.newTPM()
			_, data := f.prepareLogin(tpm, loginAs(methodPending))
			var wg sync.WaitGroup
			for path, data := range map[string]map[string]any{
				loginPath: data, approvalPrefix + "web5": {"code": approvalCodeOf(t, tpm), "roles": "pending"},
			} {
				wg.Go(func() {
					resp, err := f.backend.HandleRequest(context.Background(), &logical.Request{
						Operation: logical.UpdateOperation, Path: path, Data: data, Storage: f.storage,
					})
					if path != loginPath && (err != nil || resp.IsError()) {
						t.Errorf("approval: %v, %v", err, resp)
					}
				})
			}
			wg.Wait()
			f.wantApprovals()
			if host := f.mustLogin(tpm, loginAs(methodPending)); host != "web5" {
				t.Errorf("logged in as host %s", host)
			}
			f.mustRequest(logical.DeleteOperation, "host/web5", nil)
		}
	})
}

// The approval, the host record, the indexes and the pin must change in one transaction.
func TestEnrolmentByApprovalIsAtomic(t *testing.T) {
	backing, err := inmem.NewInmem(nil, nil)
	must.OK(t, err)
	s := &failingPutStorage{TransactionalStorage: logical.NewLogicalStorage(backing).(logical.TransactionalStorage)}
	f := newFleetFixture(t, s)
	tpm := f.newTPM()
	f.mustApprove("web5", approvalCodeOf(t, tpm))
	before := f.snapshot()
	// Fail each write in turn. There are four: TPM index, host record, pin record and AK index.
	for n := 1; ; n++ {
		_, data := f.prepareLogin(tpm, loginAs(methodPending))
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
		f.wantStorageUnchanged(before)
	}
	f.wantApprovals()
}
