// SPDX-License-Identifier: Apache-2.0

package plugin

import (
	"context"
	"encoding/base64"
	"encoding/hex"
	"encoding/json"
	"maps"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/openbao/openbao/sdk/v2/logical"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/internal/testutil/attacker"
	"funlab.casa/omen/internal/testutil/must"
)

// requestWrappedTicket requests a ticket with response wrapping, as "bao write -wrap-ttl" does.
func (f *fleetFixture) requestWrappedTicket(data map[string]any) *logical.Response {
	f.t.Helper()
	resp, err := f.backend.HandleRequest(context.Background(), &logical.Request{
		Operation: logical.UpdateOperation, Path: "ticket", Data: data, Storage: f.storage,
		WrapInfo: &logical.RequestWrapInfo{TTL: time.Minute},
	})
	must.OK(f.t, err)
	return resp
}

// issueTicket issues a ticket and returns its secret. It fails the test on any error.
func (f *fleetFixture) issueTicket(data map[string]any) attest.Ticket {
	f.t.Helper()
	resp := f.requestWrappedTicket(data)
	must.OK(f.t, resp.Error())
	secret, err := ticketFromResponse(resp)
	must.OK(f.t, err)
	return secret
}

func ticketFromResponse(resp *logical.Response) (attest.Ticket, error) {
	return base64.StdEncoding.DecodeString(resp.Data["ticket"].(string))
}

// issueAnyTPMTicket issues a ticket with which any TPM can enrol as the named host.
func (f *fleetFixture) issueAnyTPMTicket(host string) attest.Ticket {
	f.t.Helper()
	return f.issueTicket(map[string]any{"host": host, "role": "ticket", "any_tpm": true})
}

func loginWithTicket(ticket attest.Ticket) attacker.Login {
	l := loginAs(methodTicket)
	l.Ticket = ticket
	return l
}

func (f *fleetFixture) ticketRecord(secret attest.Ticket) map[string]any {
	f.t.Helper()
	return f.read(ticketKey(secret))
}

func TestTicketRequiresResponseWrapping(t *testing.T) {
	f := newTxFleetFixture(t)
	good := map[string]any{"host": "spire", "role": "ticket", "any_tpm": true}
	msg := f.wantUserError(logical.UpdateOperation, "ticket", good)
	if !strings.Contains(msg, "wrapped") {
		t.Errorf("got error %q", msg)
	}
	resp := f.requestWrappedTicket(good)
	must.OK(t, resp.Error())
	secret, err := base64.StdEncoding.DecodeString(resp.Data["ticket"].(string))
	must.OK(t, err)
	if len(secret) != attest.TicketSize {
		t.Errorf("ticket of %d bytes", len(secret))
	}
	record := f.read("ticket/" + resp.Data["ticket_id"].(string))
	for field, want := range map[string]any{"host": "spire", "role": "ticket", "tpm_id": "", "spent_by": "", "spent_at": ""} {
		if record[field] != want {
			t.Errorf("%s is %v", field, record[field])
		}
	}
	if record["expires"] != resp.Data["expires"] || !slices.Equal(record["roles"].([]string), []string{"ticket"}) {
		t.Errorf("record is %v", record)
	}
	for key, value := range f.snapshot() {
		for _, encoded := range encodingsOf(secret) {
			if strings.Contains(key, encoded) || strings.Contains(value, encoded) {
				t.Errorf("the ticket is stored in %s", key)
			}
		}
	}
}

// encodingsOf returns the common encodings in which a secret could leak.
func encodingsOf(secret []byte) []string {
	return []string{
		string(secret), hex.EncodeToString(secret), strings.ToUpper(hex.EncodeToString(secret)),
		base64.StdEncoding.EncodeToString(secret), base64.RawURLEncoding.EncodeToString(secret),
	}
}

func TestInvalidTicketRequestIsRejected(t *testing.T) {
	f := newTxFleetFixture(t)
	f.enrol("taken", f.newTPM())
	id := tpmIDOf(t, f.newTPM())
	before := f.snapshot()
	for name, override := range map[string]map[string]any{
		"no host":                  {"host": ""},
		"host with a dot":          {"host": "spire.client"},
		"host root":                {"host": "root"},
		"existing host":            {"host": "taken"},
		"no role":                  {"role": ""},
		"unknown role":             {"role": "none"},
		"role with another method": {"role": "allow-list"},
		"no TPM":                   {"any_tpm": false},
		"a TPM and any":            {"tpm_id": id},
		"not a TPM ID":             {"any_tpm": false, "tpm_id": id[:len(id)-1]},
		"roles without role":       {"roles": "other"},
		"too many roles":           {"roles": "ticket" + strings.Repeat(",x", maxHostRoles)},
		"no lifetime":              {"ttl": 0},
		"negative lifetime":        {"ttl": -1},
		"more than a day":          {"ttl": "24h1s"},
	} {
		data := map[string]any{"host": "spire", "role": "ticket", "any_tpm": true}
		maps.Copy(data, override)
		if resp := f.requestWrappedTicket(data); !resp.IsError() {
			t.Errorf("%s: issued", name)
		}
	}
	f.wantStorageUnchanged(before)
}

// A ticket enrols one TPM, once. The same TPM can log in with the ticket again, because it may have
// missed the response. Any other TPM is rejected and raises an alarm.
func TestTicketIsSingleUse(t *testing.T) {
	forEachStorage(t, func(t *testing.T, f *fleetFixture) {
		secret := f.issueTicket(map[string]any{"host": "spire", "role": "ticket", "roles": "ticket,pending", "any_tpm": true})
		tpm, thief := f.newTPM(), f.newTPM()
		if host := f.mustLogin(tpm, loginWithTicket(secret)); host != "spire" {
			t.Errorf("logged in as host %s", host)
		}
		h := f.read("host/spire")
		if h["way_in"] != "ticket" || h["state"] != "active" || !slices.Equal(h["roles"].([]string), []string{"ticket", "pending"}) {
			t.Errorf("host is %v", h)
		}
		if spent := f.ticketRecord(secret); spent["spent_by"] != tpmIDOf(t, tpm) || spent["spent_at"] == "" {
			t.Errorf("ticket is %v", spent)
		}
		before := f.snapshot()
		f.mustLogin(tpm, loginWithTicket(secret))
		f.mustLogin(tpm, loginAs(methodTicket))
		f.wantStorageUnchanged(before)
		if n := f.alarmCount(attest.RuleTicket); n != 0 {
			t.Errorf("%d alarms about an honest host", n)
		}
		f.wantLoginRejected(thief, loginWithTicket(secret), attest.RuleTicket)
		if n := f.alarmCount(attest.RuleTicket); n != 1 {
			t.Errorf("%d alarms about a thief", n)
		}
	})
}

// A login with another TPM's ticket is rejected and raises an alarm, even if it comes from an
// enrolled host.
func TestEnrolledHostCannotUseForeignTicket(t *testing.T) {
	forEachStorage(t, func(t *testing.T, f *fleetFixture) {
		host, other := f.newTPM(), f.newTPM()
		f.write("host/auth", map[string]any{"tpm_ids": tpmIDOf(t, host), "roles": "ticket"})
		spentTicket := f.issueAnyTPMTicket("spire")
		f.mustLogin(other, loginWithTicket(spentTicket))
		f.wantLoginRejected(host, loginWithTicket(spentTicket), attest.RuleTicket)
		if n := f.alarmCount(attest.RuleTicket); n != 1 {
			t.Errorf("%d alarms about a spent ticket", n)
		}
		boundTicket := f.issueTicket(map[string]any{"host": "third", "role": "ticket", "tpm_id": tpmIDOf(t, f.newTPM())})
		f.wantLoginRejected(host, loginWithTicket(boundTicket), attest.RuleTicket)
		if n := f.alarmCount(attest.RuleTicket); n != 2 {
			t.Errorf("%d alarms after a ticket of another TPM", n)
		}
		f.wantLoginRejected(host, loginWithTicket(make(attest.Ticket, attest.TicketSize)), attest.RuleTicket)
	})
}

// A ticket never changes an existing host, not even the host that it names.
func TestTicketNeverChangesExistingHost(t *testing.T) {
	forEachStorage(t, func(t *testing.T, f *fleetFixture) {
		tpm := f.newTPM()
		ticketForSpire, ticketForThird := f.issueAnyTPMTicket("spire"), f.issueAnyTPMTicket("third")
		f.write("host/spire", map[string]any{"tpm_ids": tpmIDOf(t, tpm), "roles": "ticket"})
		f.wantLoginRejected(tpm, loginWithTicket(ticketForSpire), attest.RuleTicket)
		f.wantLoginRejected(tpm, loginWithTicket(ticketForThird), attest.RuleTicket)
		f.mustLogin(tpm, loginAs(methodTicket))
		f.wantLoginRejected(f.newTPM(), loginWithTicket(ticketForSpire), attest.RuleNameTaken)
		if spent := f.ticketRecord(ticketForSpire); spent["spent_by"] != "" {
			t.Errorf("ticket is %v", spent)
		}
		// A host that is listed only by its certificate also counts as existing.
		listed := f.newTPM()
		sum, _ := f.certificateHashes(listed.EKCertificate)
		f.write("host/listed", map[string]any{"ek_certificate_sha256": sum, "roles": "ticket"})
		f.wantLoginRejected(listed, loginWithTicket(ticketForThird), attest.RuleTicket)
		if host := f.mustLogin(listed, loginAs(methodTicket)); host != "listed" {
			t.Errorf("logged in as host %s", host)
		}
	})
}

func TestTicketBoundToTPMRejectsOtherTPMs(t *testing.T) {
	forEachStorage(t, func(t *testing.T, f *fleetFixture) {
		tpm := f.newTPM()
		secret := f.issueTicket(map[string]any{"host": "spire", "role": "ticket", "tpm_id": tpmIDOf(t, tpm)})
		f.wantLoginRejected(f.newTPM(), loginWithTicket(secret), attest.RuleTicket)
		if n := f.alarmCount(attest.RuleTicket); n != 1 {
			t.Errorf("%d alarms about a stolen ticket", n)
		}
		f.mustLogin(tpm, loginWithTicket(secret))
	})
}

func TestInvalidTicketIsRejected(t *testing.T) {
	forEachStorage(t, func(t *testing.T, f *fleetFixture) {
		now := time.Now()
		f.backend.wallClock = func() time.Time { return now }
		f.write("role/other", map[string]any{"way_in": "ticket", "ek_classes": "virtual", "pcrs": "7"})
		tpm := f.newTPM()
		secret := f.issueTicket(map[string]any{"host": "spire", "role": "ticket", "roles": "ticket,other", "any_tpm": true, "ttl": "10m"})

		f.wantLoginRejected(tpm, loginWithTicket(make(attest.Ticket, attest.TicketSize)), attest.RuleTicket)
		wrongRole := loginWithTicket(secret)
		wrongRole.Role = "other"
		f.wantLoginRejected(tpm, wrongRole, attest.RuleTicket)
		// A role with another enrolment method ignores the ticket.
		wrongRole.Role = string(methodAllowList)
		f.wantLoginRejected(tpm, wrongRole, attest.RuleHostUnknown)

		now = now.Add(10*time.Minute + time.Second)
		f.wantLoginRejected(tpm, loginWithTicket(secret), attest.RuleTicket)
		if removed := f.mustRequest(logical.UpdateOperation, "tidy", nil).Data["tickets"]; removed != 1 {
			t.Errorf("tidy removed %v tickets", removed)
		}
		f.wantLoginRejected(tpm, loginWithTicket(secret), attest.RuleTicket)

		deleted := f.issueAnyTPMTicket("spire")
		f.mustRequest(logical.DeleteOperation, ticketKey(deleted), nil)
		f.wantLoginRejected(tpm, loginWithTicket(deleted), attest.RuleTicket)
	})
}

// The quote covers the ticket. A ticket that is added, removed or replaced in transit is detected,
// and no ticket is consumed.
func TestTicketIsBoundToQuote(t *testing.T) {
	f := newTxFleetFixture(t)
	tpm, secret, other := f.newTPM(), f.issueAnyTPMTicket("spire"), f.issueAnyTPMTicket("third")
	for name, l := range map[string]attacker.Login{
		"sent and not quoted": {Message: func(m *attest.LoginRequest) { m.Ticket = secret }},
		"quoted and not sent": {Ticket: secret, Message: func(m *attest.LoginRequest) { m.Ticket = nil }},
		"exchanged":           {Ticket: secret, Message: func(m *attest.LoginRequest) { m.Ticket = other }},
		"one bit flipped":     {Ticket: secret, Message: func(m *attest.LoginRequest) { m.Ticket = slices.Clone(secret); m.Ticket[0] ^= 1 }},
	} {
		t.Run(name, func(*testing.T) {
			l.Role = string(methodTicket)
			l.Audience = testAudience
			// During activation, a quote that covers a different ticket is rejected with the rule
			// "ek-ak".
			f.wantLoginRejected(tpm, l, attest.RuleEKAK)
		})
	}
	for name, size := range map[string]int{"too short": attest.TicketSize - 1, "too long": attest.TicketSize + 1} {
		t.Run(name, func(*testing.T) {
			f.wantLoginRejected(tpm, loginWithTicket(make(attest.Ticket, size)), attest.RuleSyntax)
		})
	}
	f.mustLogin(tpm, loginWithTicket(secret))
}

// A TPM that is already enrolled cannot redeem a ticket with another of its EKs, because its AK is
// pinned.
func TestTicketRejectsEnrolledTPMWithOtherEK(t *testing.T) {
	forEachStorage(t, func(_ *testing.T, f *fleetFixture) {
		tpm := f.newTPM()
		f.enrol("spire", tpm)
		f.mustLogin(tpm, loginAs(methodAllowList))
		secret := f.issueAnyTPMTicket("third")
		f.wantLoginRejected(f.withOtherEK(tpm), loginWithTicket(secret), attest.RuleTPMTaken)
		f.write("host/spire/quarantine", nil)
		f.wantLoginRejected(f.withOtherEK(tpm), loginWithTicket(secret), attest.RuleTPMTaken)
		f.mustLogin(f.newTPM(), loginWithTicket(secret))
	})
}

// A ticket's secret must never appear in the log, the storage, the statistics or a response to a
// login.
func TestTicketIsNeverLeaked(t *testing.T) {
	forEachStorage(t, func(t *testing.T, f *fleetFixture) {
		secret, other := f.issueAnyTPMTicket("spire"), f.issueAnyTPMTicket("third")
		tpm := f.newTPM()
		var outputs []string
		for _, l := range []attacker.Login{
			loginWithTicket(secret), loginWithTicket(secret), loginWithTicket(other), {Role: "ticket", Audience: testAudience, Ticket: secret, Message: func(m *attest.LoginRequest) { m.Ticket[0] ^= 1 }},
		} {
			resp, err := json.Marshal(f.tryLogin(tpm, l))
			must.OK(t, err)
			outputs = append(outputs, string(resp))
		}
		f.wantLoginRejected(f.newTPM(), loginWithTicket(secret), attest.RuleTicket)
		statistics, err := json.Marshal(f.read("statistics"))
		must.OK(t, err)
		outputs = append(outputs, string(statistics), f.logs.String())
		for key, value := range f.snapshot() {
			outputs = append(outputs, key, value)
		}
		for _, text := range outputs {
			for _, secret := range []attest.Ticket{secret, other} {
				for _, encoded := range encodingsOf(secret) {
					if strings.Contains(text, encoded) {
						t.Fatalf("the ticket is in %.200s", text)
					}
				}
			}
		}
	})
}

// A redeemed ticket is kept for a month, or longer while its host still has the TPM that redeemed
// it. That TPM may present the ticket again, but any other TPM that does so raises an alarm.
func TestSpentTicketRetention(t *testing.T) {
	forEachStorage(t, func(t *testing.T, f *fleetFixture) {
		now := time.Now()
		f.backend.wallClock = func() time.Time { return now }
		tpm, deletedTPM, ticket, unspentTicket := f.newTPM(), f.newTPM(), f.issueAnyTPMTicket("spire"), f.issueAnyTPMTicket("third")
		other := f.issueAnyTPMTicket("auth")
		f.mustLogin(tpm, loginWithTicket(ticket))
		f.mustLogin(deletedTPM, loginWithTicket(other))
		f.mustRequest(logical.DeleteOperation, "host/auth", nil)
		wantTidied := func(want int) {
			t.Helper()
			if n := f.mustRequest(logical.UpdateOperation, "tidy", nil).Data["tickets"]; n != want {
				t.Errorf("%v tickets removed, want %d", n, want)
			}
		}
		now = now.Add(25 * time.Hour)
		wantTidied(1)
		f.wantLoginRejected(f.newTPM(), loginWithTicket(unspentTicket), attest.RuleTicket)
		if n := f.alarmCount(attest.RuleTicket); n != 0 {
			t.Errorf("%d alarms", n)
		}
		now = now.Add(spentTicketRetention)
		wantTidied(1)
		f.mustLogin(tpm, loginWithTicket(ticket))
		f.wantRule(f.tryLogin(f.newTPM(), loginWithTicket(ticket)), attest.RuleTicket)
		if n := f.alarmCount(attest.RuleTicket); n != 1 {
			t.Errorf("%d alarms", n)
		}
		f.write("host/spire/replace", map[string]any{"tpm_ids": sequentialTPMID(1)})
		wantTidied(1)
	})
}
