// SPDX-License-Identifier: Apache-2.0

package plugin

import (
	"maps"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/openbao/openbao/sdk/v2/logical"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/internal/testutil/attacker"
	"funlab.casa/omen/internal/testutil/must"
)

// wantPending checks that a login is rejected with the rule "pending", and that the TPM's queue
// entry is the only change in storage.
func (f *fleetFixture) wantPending(tpm *attacker.TPM, l attacker.Login) {
	f.t.Helper()
	before := f.snapshot()
	f.wantRule(f.tryLogin(tpm, l), attest.RulePending)
	after := f.snapshot()
	key := pendingPrefix + tpmIDOf(f.t, tpm)
	if after[key] == "" {
		f.t.Fatalf("no entry for %s", key)
	}
	delete(after, key)
	if !maps.Equal(before, after) {
		f.t.Fatal("more than the entry has changed")
	}
}

// A TPM is queued by its first login with a valid proof. Later logins do not change the entry that
// operators see.
func TestPendingTPMIsQueuedOnce(t *testing.T) {
	forEachStorage(t, func(t *testing.T, f *fleetFixture) {
		now := time.Now()
		f.backend.wallClock = func() time.Time { return now }
		tpm, l := f.newTPM(), loginAs(methodPending)
		l.WantedName = "spire"
		f.wantPending(tpm, l)
		before := f.snapshot()
		now = now.Add(time.Hour)
		l.WantedName = "auth"
		f.wantLoginRejected(tpm, l, attest.RulePending)
		f.wantStorageUnchanged(before)

		sum, _ := f.certificateHashes(tpm.EKCertificate)
		entry := f.read(pendingPrefix + tpmIDOf(t, tpm))
		for field, want := range map[string]any{
			"role": "pending", "wanted_name": "spire", "ek_class": "virtual", "ek_certificate_sha256": sum,
			"source_address": "192.0.2.7", "first_seen": now.Add(-time.Hour).UTC().Format(time.RFC3339),
			"model": `"attacker"`,
		} {
			if entry[field] != want {
				t.Errorf("%s is %v, want %v", field, entry[field], want)
			}
		}
		list := f.mustRequest(logical.ListOperation, pendingPrefix, nil).Data
		if keys := list["keys"].([]string); !slices.Equal(keys, []string{tpmIDOf(t, tpm)}) {
			t.Errorf("listed: %v", keys)
		}
		if info := list["key_info"].(map[string]any)[tpmIDOf(t, tpm)].(map[string]any); !maps.Equal(info, entry) {
			t.Errorf("list says %v, read says %v", info, entry)
		}
	})
}

// A TPM is queued only after a complete proof with a certified EK of a class that the role accepts.
func TestPendingQueueRequiresFullProof(t *testing.T) {
	f := newTxFleetFixture(t)
	f.write("role/hardware", map[string]any{"way_in": "pending", "pcrs": "7"})
	tpm := f.newTPM()
	before := f.storedKeys()
	_, err := tpm.Challenge(t.Context(), attacker.Handler(f.serve), string(methodPending))
	must.OK(t, err)
	if !slices.Equal(f.storedKeys(), before) {
		t.Errorf("a challenge left %v", f.storedKeys())
	}
	mutatedLogin := func(mutate func(*attacker.Login)) attacker.Login {
		l := loginAs(methodPending)
		mutate(&l)
		return l
	}
	f.wantLoginRejected(tpm, mutatedLogin(func(l *attacker.Login) { l.Secret = make([]byte, attest.SecretSize) }), attest.RuleEKAK)
	f.wantLoginRejected(tpm, mutatedLogin(func(l *attacker.Login) { l.Sign = f.newTPM().AK.Sign }), attest.RuleSignature)
	f.wantLoginRejected(tpm, mutatedLogin(func(l *attacker.Login) { l.Audience = "https://other:8200||auth/tpm" }), attest.RuleAudience)
	f.wantLoginRejected(tpm, mutatedLogin(func(l *attacker.Login) { l.Role = "hardware" }), attest.RuleEKCertificate)
	f.wantLoginRejected(tpm.WithoutCertificate(), loginAs(methodPending), attest.RuleEKCertificate)
	for _, name := range []string{"spire\x1b[2J", "spire.client", "../spire", "root", "SPIRE"} {
		l := loginAs(methodPending)
		l.WantedName = name
		f.wantLoginRejected(tpm, l, attest.RuleSyntax)
	}
	// A TPM that is already enrolled with its other EK is not queued either.
	f.enrol("spire", tpm)
	f.mustLogin(tpm, loginAs(methodAllowList))
	f.wantLoginRejected(f.withOtherEK(tpm), loginAs(methodPending), attest.RuleTPMTaken)
}

// Certificate fields are shown as printable ASCII, even if the issuing CA is malicious.
func TestPendingCertificateFieldsAreQuoted(t *testing.T) {
	f := newTxFleetFixture(t)
	nameOption, err := attacker.WithTPMName("id:53544D20", "Spïre\u202e\x1b]gnp", "id:00010002")
	must.OK(t, err)
	tpm := f.newTPM()
	tpm.EKCertificate, err = f.vendor.Certify(tpm.EK.Public(), nameOption)
	must.OK(t, err)
	f.wantPending(tpm, loginAs(methodPending))
	entry := f.read(pendingPrefix + tpmIDOf(t, tpm))
	for field, value := range entry {
		if strings.ContainsFunc(value.(string), func(r rune) bool { return r < ' ' || r > '~' }) {
			t.Errorf("%s is %q", field, value)
		}
	}
	if entry["model"] != `"Sp\u00efre\ufffd\ufffd]gnp"` { // control characters are replaced, the rest is escaped
		t.Errorf("model is %s", entry["model"])
	}
}

func TestPendingLimit(t *testing.T) {
	forEachStorage(t, func(t *testing.T, f *fleetFixture) {
		f.write("config", map[string]any{"pending_limit": 2})
		first, second, third := f.newTPM(), f.newTPM(), f.newTPM()
		f.wantPending(first, loginAs(methodPending))
		f.wantPending(second, loginAs(methodPending))
		f.wantLoginRejected(third, loginAs(methodPending), attest.RulePending)
		f.wantLoginRejected(first, loginAs(methodPending), attest.RulePending)
		f.write(pendingPrefix+tpmIDOf(t, first)+"/approve", map[string]any{"name": "spire", "roles": "pending"})
		f.wantPending(third, loginAs(methodPending))
		f.write("config", map[string]any{"pending_limit": 0})
		f.wantLoginRejected(f.newTPM(), loginAs(methodPending), attest.RulePending)
	})
}

// Concurrent logins must not queue a TPM twice or exceed the limit.
func TestConcurrentLoginsRespectPendingLimit(t *testing.T) {
	forEachStorage(t, func(t *testing.T, f *fleetFixture) {
		f.write("config", map[string]any{"pending_limit": 3})
		var bodies []map[string]any
		for range 5 {
			tpm := f.newTPM()
			for range 2 {
				_, data := f.prepareLogin(tpm, loginAs(methodPending))
				bodies = append(bodies, data)
			}
		}
		if accepted := f.loginConcurrently(bodies); accepted != 0 {
			t.Errorf("%d logins succeeded", accepted)
		}
		if waiting := f.mustRequest(logical.ListOperation, pendingPrefix, nil).Data["keys"].([]string); len(waiting) != 3 {
			t.Errorf("%d wait", len(waiting))
		}
	})
}

func TestApprovePendingCreatesHost(t *testing.T) {
	forEachStorage(t, func(t *testing.T, f *fleetFixture) {
		tpm := f.newTPM()
		id := tpmIDOf(t, tpm)
		f.wantUserError(logical.UpdateOperation, pendingPrefix+id+"/approve", map[string]any{"name": "spire", "roles": "pending"})
		f.wantPending(tpm, loginAs(methodPending))
		for _, name := range []string{"", "root", "Spire", "a.b"} {
			f.wantUserError(logical.UpdateOperation, pendingPrefix+id+"/approve", map[string]any{"name": name, "roles": "pending"})
		}
		f.write(pendingPrefix+id+"/approve", map[string]any{"name": "spire", "roles": "pending"})
		h := f.read("host/spire")
		if h["way_in"] != "pending" || h["state"] != "active" || !slices.Equal(h["roles"].([]string), []string{"pending"}) {
			t.Errorf("host is %v", h)
		}
		if resp := f.mustRequest(logical.ReadOperation, pendingPrefix+id, nil); resp != nil {
			t.Errorf("the TPM is still pending: %v", resp.Data)
		}
		f.wantUserError(logical.UpdateOperation, pendingPrefix+id+"/approve", map[string]any{"name": "auth", "roles": "pending"})

		// The login before the approval did not pin the AK, so the host must pass credential
		// activation again.
		c, data := f.prepareLogin(tpm, loginAs(methodPending))
		if c.Kind != attest.KindActivate {
			t.Errorf("first challenge of kind %s", c.Kind)
		}
		resp, err := f.request(logical.UpdateOperation, loginPath, data)
		must.OK(t, err)
		if resp.Auth.Metadata["host"] != "spire" {
			t.Errorf("it is %v", resp.Auth.Metadata)
		}
		c, _ = f.prepareLogin(tpm, loginAs(methodPending))
		if c.Kind != attest.KindKnown {
			t.Errorf("second challenge of kind %s", c.Kind)
		}
		other := f.newTPM()
		f.wantPending(other, loginAs(methodPending))
		f.write(pendingPrefix+tpmIDOf(t, other)+"/approve", map[string]any{"name": "auth", "roles": "Pending,allow-list"})
		f.mustLogin(other, loginAs(methodAllowList))
	})
}

// If two TPMs are approved under the same name at once, one becomes the host and the other stays
// pending.
func TestConcurrentApprovalsCreateOneHost(t *testing.T) {
	forEachStorage(t, func(t *testing.T, f *fleetFixture) {
		first, second := f.newTPM(), f.newTPM()
		f.wantPending(first, loginAs(methodPending))
		f.wantPending(second, loginAs(methodPending))
		approved := make(chan string, 2)
		var wg sync.WaitGroup
		for _, id := range []string{tpmIDOf(t, first), tpmIDOf(t, second)} {
			wg.Go(func() {
				resp, err := f.request(logical.UpdateOperation, pendingPrefix+id+"/approve", map[string]any{"name": "spire", "roles": "pending"})
				if err == nil && !resp.IsError() {
					approved <- id
				}
			})
		}
		wg.Wait()
		close(approved)
		winners := slices.Collect(func(yield func(string) bool) {
			for id := range approved {
				yield(id)
			}
		})
		if len(winners) != 1 {
			t.Fatalf("%d approved", len(winners))
		}
		if ids := f.read("host/spire")["tpm_ids"].([]attest.TPMID); string(ids[0]) != winners[0] {
			t.Errorf("host has %v", ids)
		}
		if waiting := f.mustRequest(logical.ListOperation, pendingPrefix, nil).Data["keys"].([]string); len(waiting) != 1 || waiting[0] == winners[0] {
			t.Errorf("waiting: %v", waiting)
		}
		// A name that was created by another enrolment method is unavailable too.
		for _, tpm := range []*attacker.TPM{first, second} {
			if tpmIDOf(t, tpm) != winners[0] {
				f.enrol("auth", f.newTPM())
				f.wantUserError(logical.UpdateOperation, pendingPrefix+tpmIDOf(t, tpm)+"/approve", map[string]any{"name": "auth", "roles": "pending"})
			}
		}
	})
}

// A denied TPM is rejected by every enrolment method until an operator deletes its tombstone.
func TestTombstoneBlocksDeniedTPM(t *testing.T) {
	forEachStorage(t, func(t *testing.T, f *fleetFixture) {
		tpm := f.newTPM()
		id := tpmIDOf(t, tpm)
		f.wantUserError(logical.UpdateOperation, pendingPrefix+id+"/deny", nil)
		l := loginAs(methodPending)
		l.WantedName = "spire"
		f.wantPending(tpm, l)
		f.write(pendingPrefix+id+"/deny", nil)
		for _, l := range []attacker.Login{loginAs(methodAllowList), loginAs(methodTicket), loginAs(methodPending), loginWithTicket(f.issueAnyTPMTicket("auth"))} {
			f.wantLoginRejected(tpm, l, attest.RuleHostDisabled)
		}
		tomb := f.read(tombstonePrefix + id)
		if tomb["reason"] != "denied" || tomb["host"] != "" { // the name that the TPM suggested is not recorded
			t.Errorf("tombstone is %v", tomb)
		}
		if msg := f.wantUserError(logical.UpdateOperation, "host/spire", map[string]any{"tpm_ids": id}); !strings.Contains(msg, "denied") {
			t.Errorf("got error %q", msg)
		}
		f.mustRequest(logical.DeleteOperation, tombstonePrefix+id, nil)
		f.wantPending(tpm, loginAs(methodPending))
	})
}

// A TPM that is enrolled by another method leaves the queue, so that an operator cannot deny an
// active host.
func TestEnrolmentRemovesPendingEntry(t *testing.T) {
	forEachStorage(t, func(t *testing.T, f *fleetFixture) {
		for name, enrol := range map[string]func(*attacker.TPM){
			"by-hand":   func(tpm *attacker.TPM) { f.enrol("by-hand", tpm) },
			"by-ticket": func(tpm *attacker.TPM) { f.mustLogin(tpm, loginWithTicket(f.issueAnyTPMTicket("by-ticket"))) },
			"by-import": func(tpm *attacker.TPM) {
				f.importHosts(false, inventoryHost{"name": "by-import", "tpm_ids": []string{tpmIDOf(t, tpm)}})
			},
			"by-certificate": func(tpm *attacker.TPM) {
				sum, _ := f.certificateHashes(tpm.EKCertificate)
				f.write("host/by-certificate", map[string]any{"ek_certificate_sha256": sum, "roles": "allow-list"})
				f.mustLogin(tpm, loginAs(methodAllowList))
			},
		} {
			tpm := f.newTPM()
			f.wantPending(tpm, loginAs(methodPending))
			enrol(tpm)
			if f.read("host/" + name)["state"] != "active" {
				t.Errorf("%s is not an active host", name)
			}
			if resp := f.mustRequest(logical.ReadOperation, pendingPrefix+tpmIDOf(t, tpm), nil); resp != nil {
				t.Errorf("%s is still pending: %v", name, resp.Data)
			}
		}
	})
}

// A TPM that has two EK certificates is queued with the one that it presents in its login.
func TestTPMWithTwoCertificatesIsQueued(t *testing.T) {
	f := newTxFleetFixture(t)
	tpm := f.newTPM()
	second := tpm.Clone()
	var err error
	second.EKCertificate, err = f.vendor.Certify(tpm.EK.Public())
	must.OK(t, err)
	for _, tpm := range []*attacker.TPM{tpm, second} {
		_, err := tpm.Challenge(t.Context(), attacker.Handler(f.serve), string(methodPending))
		must.OK(t, err)
	}
	f.wantPending(tpm, loginAs(methodPending))
}

// An attacker who lacks the TPM requests challenges with a second EK certificate of that TPM. These
// requests must not keep the real TPM out of the pending queue.
func TestAttackerChallengeDoesNotPreventQueuing(t *testing.T) {
	forEachStorage(t, func(t *testing.T, f *fleetFixture) {
		tpm := f.newTPM()
		renewed := tpm.Clone()
		var err error
		renewed.EKCertificate, err = f.vendor.Certify(tpm.EK.Public())
		must.OK(t, err)
		for _, other := range []*attacker.TPM{renewed, f.withMirroredSignature(tpm)} {
			_, data := f.prepareLogin(tpm, loginAs(methodPending))
			_, err = other.Challenge(t.Context(), attacker.Handler(f.serve), string(methodPending))
			must.OK(t, err)
			f.wantRequestRejected(data, attest.RulePending)
		}
		if entry := f.read(pendingPrefix + tpmIDOf(t, tpm)); entry["role"] != "pending" {
			t.Errorf("entry is %v", entry)
		}
	})
}

func TestTidyRemovesOldPendingEntries(t *testing.T) {
	forEachStorage(t, func(t *testing.T, f *fleetFixture) {
		now := time.Now().Truncate(time.Second)
		f.backend.wallClock = func() time.Time { return now }
		old, recent := f.newTPM(), f.newTPM()
		f.wantPending(old, loginAs(methodPending))
		now = now.Add(time.Hour)
		f.wantPending(recent, loginAs(methodPending))
		now = now.Add(maxPendingAge - time.Minute)
		if removed := f.mustRequest(logical.UpdateOperation, "tidy", nil).Data["pending"]; removed != 1 {
			t.Errorf("removed %v", removed)
		}
		if resp := f.mustRequest(logical.ReadOperation, pendingPrefix+tpmIDOf(t, old), nil); resp != nil {
			t.Error("the TPM is still pending")
		}
		f.wantLoginRejected(recent, loginAs(methodPending), attest.RulePending)
		now = now.Add(2 * time.Hour)
		must.OK(t, f.backend.periodicFunc(t.Context(), &logical.Request{Storage: f.storage}))
		if remaining := f.mustRequest(logical.ListOperation, pendingPrefix, nil).Data["keys"]; remaining != nil {
			t.Errorf("waiting: %v", remaining)
		}
	})
}

// Tidy scans without a lock, so a record can be replaced between the scan and the deletion.
func TestTidyKeepsRecordThatIsNoLongerStale(t *testing.T) {
	forEachStorage(t, func(t *testing.T, f *fleetFixture) {
		const key = pendingPrefix + "tpm"
		ctx, now := t.Context(), time.Now()
		must.OK(t, save(ctx, f.storage, key, &pendingTPM{FirstSeen: now.Add(-2 * maxPendingAge)}))
		storage := &hookStorage{Storage: f.storage, key: key, hook: func() {
			must.OK(t, save(ctx, f.storage, key, &pendingTPM{FirstSeen: now}))
		}}
		if removed := must.Get(f.backend.tidyAll(ctx, storage))(t)["pending"]; removed != 0 {
			t.Errorf("removed %v", removed)
		}
		record := must.Get(load[pendingTPM](ctx, f.storage, key))(t)
		if record == nil || !record.FirstSeen.Equal(now) {
			t.Errorf("got %+v, want the new record", record)
		}
	})
}

func TestDeniedAKIsBlockedWithAnyEK(t *testing.T) {
	forEachStorage(t, func(t *testing.T, f *fleetFixture) {
		tpm := f.newTPM()
		other := f.withOtherEK(tpm)
		f.wantPending(tpm, loginAs(methodPending))
		f.write(pendingPrefix+tpmIDOf(t, tpm)+"/deny", nil)
		f.wantLoginRejected(other, loginAs(methodPending), attest.RuleTPMTaken)
		f.wantLoginRejected(other, loginWithTicket(f.issueAnyTPMTicket("again")), attest.RuleTPMTaken)
		f.enrol("listed", other)
		f.wantLoginRejected(other, loginAs(methodAllowList), attest.RuleTPMTaken)
		ak, err := attest.ParseAK(tpm.AK.Public)
		must.OK(t, err)
		if name := f.read(tombstonePrefix + tpmIDOf(t, tpm))["ak_name"]; akPrefix+name.(string) != akKey(ak) {
			t.Errorf("tombstone has the AK %v", name)
		}
		f.wantIndexesConsistent()
		f.mustRequest(logical.DeleteOperation, tombstonePrefix+tpmIDOf(t, tpm), nil)
		f.mustLogin(other, loginAs(methodAllowList))
		f.wantIndexesConsistent()
	})
}

// Denying a pending TPM ID normally blocks its AK. If an enrolled host has pinned that AK in the
// meantime, the host must keep it.
func TestDenyPendingLeavesEnrolledAKPinned(t *testing.T) {
	forEachStorage(t, func(t *testing.T, f *fleetFixture) {
		tpm := f.newTPM()
		other := f.withOtherEK(tpm)
		f.wantPending(tpm, loginAs(methodPending))
		f.enrol("spire", other)
		f.mustLogin(other, loginAs(methodAllowList))
		f.write(pendingPrefix+tpmIDOf(t, tpm)+"/deny", nil)
		f.mustLogin(other, loginAs(methodAllowList))
		f.wantIndexesConsistent()
		f.mustRequest(logical.DeleteOperation, tombstonePrefix+tpmIDOf(t, tpm), nil)
		f.wantLoginRejected(tpm, loginAs(methodPending), attest.RuleTPMTaken)
		f.wantIndexesConsistent()
	})
}

// An approved host gets the roles that the operator specifies, never the role that the host
// requested.
func TestApprovePendingRequiresExplicitRoles(t *testing.T) {
	forEachStorage(t, func(t *testing.T, f *fleetFixture) {
		f.write("role/admin", map[string]any{"way_in": "pending", "ek_classes": "virtual", "pcrs": "7"})
		tpm := f.newTPM()
		f.wantPending(tpm, attacker.Login{Role: "admin", Audience: testAudience})
		path := pendingPrefix + tpmIDOf(t, tpm)
		if role := f.read(path)["role"]; role != "admin" {
			t.Errorf("it asked for %v", role)
		}
		for _, data := range []map[string]any{{"name": "spire"}, {"name": "spire", "roles": ""}} {
			if msg := f.wantUserError(logical.UpdateOperation, path+"/approve", data); !strings.Contains(msg, "admin") {
				t.Errorf("got error %q", msg)
			}
		}
		f.write(path+"/approve", map[string]any{"name": "spire", "roles": "pending"})
		f.wantLoginRejected(tpm, attacker.Login{Role: "admin", Audience: testAudience}, attest.RuleRole)
		f.mustLogin(tpm, loginAs(methodPending))
	})
}
