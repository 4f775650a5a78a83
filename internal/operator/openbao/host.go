// SPDX-License-Identifier: Apache-2.0

package openbao

import (
	"cmp"
	"maps"
	"reflect"
	"slices"
	"time"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/attest/bootpolicy"
	"funlab.casa/omen/attest/report"
)

// Host is the record of a host.
type Host struct {
	Name     string         `json:"name"`
	State    string         `json:"state"`   // active, disabled or quarantined; "" if there is no record
	TPMIDs   []attest.TPMID `json:"tpm_ids"` // of its board; the first logs in, and may not be known yet
	Roles    []string       `json:"roles"`   // of the auth method
	WayIn    string         `json:"way_in"`
	Enrolled time.Time      `json:"enrolled"`
	LastSeen time.Time      `json:"last_seen,omitzero"`
	Firmware string         `json:"firmware,omitempty"` // of its TPM
	AKName   string         `json:"ak_name,omitempty"`  // its first login pins it
	Report   *Report        `json:"report,omitempty"`   // nil if it has sent none

	PCRDigests  []string `json:"pcr_digests,omitempty"` // the boot states that it may have
	Boot        string   `json:"boot,omitempty"`        // accepted, monitored, not-checked (not measured), or "" (not judged)
	WouldRefuse []string `json:"would_refuse,omitempty"`
	LastRefusal *Refusal `json:"last_refusal,omitempty"` // nil if its last login succeeded

	AllowUncertifiedEK bool `json:"allow_uncertified_ek,omitempty"` // it may log in without an EK certificate

	StateChange *StateChange `json:"state_change,omitempty"` // nil if the state never changed, or the plugin does not say
}

// StateChange says who last changed the state of a host.
type StateChange struct {
	At     time.Time `json:"at"`
	By     string    `json:"by"`     // a host, or the name of an operator's token
	Reason string    `json:"reason"` // only a host gives one
}

// TokenLife is the longest lifetime of a host's token.
const TokenLife = 15 * time.Minute

// Active is the state of a host that may log in.
const Active = "active"

// Report is the last report of a host, which is its own word.
type Report struct {
	report.Report
	At time.Time `json:"at"`
}

// tidyDelay is how long OpenBao keeps an expired certificate by default.
const tidyDelay = 72 * time.Hour

// ExpectsRecords reports whether OpenBao must still have a record of each certificate in the
// report. That holds if no certificate was about to expire when the host sent the report, and the
// report is too recent for OpenBao to have removed one since.
func (r *Report) ExpectsRecords(now time.Time) bool {
	expiry, _ := r.Alarm("expiry")
	return expiry.Level != "critical" && now.Sub(r.At) < tidyDelay
}

// Blocked reports whether the host has a record, and may not log in.
func (h Host) Blocked() bool { return h.State != "" && h.State != Active }

// Reported returns what the host has reported, or nil.
func (h Host) Reported() *report.Report {
	if h.Report == nil {
		return nil
	}
	return &h.Report.Report
}

// Refusal says why a host that had proven its TPM was refused.
type Refusal struct {
	At     time.Time `json:"at"`
	Rule   string    `json:"rule"`
	Detail string    `json:"detail"`
}

// Seen reports whether the host has ever logged in. OpenBao loses the time of a login if it is
// stopped within the next minute, but not the pinned key.
func (h Host) Seen() bool { return !h.LastSeen.IsZero() || h.AKName != "" }

// HostPath returns the path of a host's record.
func (c *Client) HostPath(name string) string { return c.Auth + "/host/" + name }

// Host reads one host. The State of the result is empty if the host does not exist.
func (c *Client) Host(name string) Host {
	if attest.CheckHostName(name) != nil { // the plugin has no path for such a name
		return Host{Name: name}
	}
	return c.decodeHost(name, c.Read(c.HostPath(name)))
}

// Hosts reads all hosts, sorted by name.
func (c *Client) Hosts() (hosts []Host) {
	for name, fields := range list[Fields](c, c.Auth+"/hosts/detailed", "") {
		if fields != nil {
			hosts = append(hosts, c.decodeHost(name, fields))
		}
	}
	return hosts
}

// decodeHost decodes a record, which has "" for no time and {} for no refusal.
func (c *Client) decodeHost(name string, fields Fields) Host {
	if fields != nil {
		c.To("host " + name).Fail(attest.CheckHostName(name))
	}
	maps.DeleteFunc(fields, func(_ string, value any) bool { return value == "" || reflect.DeepEqual(value, Fields{}) })
	h := decode[Host](c, c.HostPath(name), fields)
	if h.Name = name; h.Report != nil && h.Report.Check() != nil {
		h.Report = nil
	}
	if h.Report != nil && h.Report.At.After(h.LastSeen.Add(TokenLife)) { // the time of that login was lost
		h.LastSeen = h.Report.At
	}
	return h
}

// Boot is the last verdict on a host's boot under one role.
type Boot struct {
	Role        string               `json:"role"`
	At          time.Time            `json:"at"` // when it was first given
	Accepted    bool                 `json:"accepted"`
	Findings    []bootpolicy.Finding `json:"findings,omitempty"`
	WouldRefuse []string             `json:"would_refuse,omitempty"`
	State       bootpolicy.State     `json:"state"`
	StateID     string               `json:"state_id"`
	Until       time.Time            `json:"until,omitzero"`    // an entry that it rests on expires then
	Moved       []bootpolicy.Move    `json:"moved,omitempty"`   // since the boot before
	MovedAt     time.Time            `json:"moved_at,omitzero"` // zero: no boot differed from the one before
}

// Boots reads the verdicts on a host, sorted by role.
func (c *Client) Boots(host string) (boots []*Boot) {
	for role, b := range Get[struct{ Roles map[string]Boot }](c, c.Auth+"/verdict/"+host).Roles {
		b.Role = role
		boots = append(boots, &b)
	}
	slices.SortFunc(boots, func(a, b *Boot) int { return cmp.Compare(a.Role, b.Role) })
	return boots
}

// Alarm is an event that does not happen to honest hosts.
type Alarm struct {
	At     time.Time    `json:"at"`
	Rule   string       `json:"rule"`
	Host   string       `json:"host"`
	TPMID  attest.TPMID `json:"tpm_id"`
	Detail string       `json:"detail"`
	Times  int          `json:"times"`
}

// Alarms reads the alarms about a host, or about its TPM under any name.
func (c *Client) Alarms(h Host) []Alarm {
	all := Get[struct{ Alarms []Alarm }](c, c.Auth+"/statistics").Alarms
	return slices.DeleteFunc(all, func(a Alarm) bool { return a.Host != h.Name && !slices.Contains(h.TPMIDs, a.TPMID) })
}

// Ban is a TPM, or an EK certificate, that cannot become a host.
type Ban struct {
	Name   string    `json:"name"` // TPM ID, certificate-… or serial-…
	Host   string    `json:"host"` // that gave it up; "": none did
	Reason string    `json:"reason"`
	At     time.Time `json:"at"`
}

// Bans reads all bans, sorted by name.
func (c *Client) Bans() []*Ban {
	return withoutNil(Each(c.Keys(c.Auth+"/tombstone"), func(name string) *Ban {
		b := Get[*Ban](c, c.Auth+"/tombstone/"+name)
		if b != nil {
			b.Name = name
		}
		return b
	}))
}

// Waiting is a machine that has proven its TPM and waits for approval.
type Waiting struct {
	ID           attest.TPMID `json:"-"`           // never shown: an operator must read the code on the machine
	WantedName   string       `json:"wanted_name"` // its own suggestion
	Manufacturer string       `json:"manufacturer"`
	Model        string       `json:"model"`
	Class        string       `json:"class"`
	Address      string       `json:"address"` // that it came from
	FirstSeen    string       `json:"first_seen"`
}

// Pending reads the waiting machines that show a code, or all for "". The oldest is first.
func (c *Client) Pending(code attest.Code) []Waiting {
	machines := []Waiting{}
	for id, fields := range list[Fields](c, c.Auth+"/pending", "sha256-"+string(code)) {
		machine := decode[Waiting](c, c.Auth+"/pending", fields)
		machine.ID = attest.TPMID(id)
		machine.Class, _ = fields["ek_class"].(string)
		machine.Address, _ = fields["source_address"].(string)
		machines = append(machines, machine)
	}
	slices.SortStableFunc(machines, func(a, b Waiting) int { return cmp.Compare(a.FirstSeen, b.FirstSeen) })
	return machines
}
