// SPDX-License-Identifier: Apache-2.0

package plugin

import (
	"bytes"
	"context"
	"encoding/json"
	"time"

	"github.com/openbao/openbao/sdk/v2/framework"
	"github.com/openbao/openbao/sdk/v2/logical"

	"funlab.casa/omen/internal/shared/keylimestate"
)

const (
	// A page ends after this many hosts, or once it has this many bytes in its packed form, which is the
	// larger form. omen-agent accepts responses of 1 MiB. Ordinary hosts reach the first limit, also with
	// attest_programs, so that setting costs a poll no further request.
	maxKeylimePageHosts = 600
	maxKeylimePageBytes = 900_000

	// The controller's last poll counts as stale after maxMissedPolls intervals, plus
	// pollGracePeriod to allow for a slow poll.
	maxMissedPolls  = 3
	pollGracePeriod = 2 * time.Minute
)

func (b *backend) pathKeylime() *framework.Path {
	updateOp := newWriteOperation(b.writeKeylimeReport, "Report the results of a poll of Keylime.")
	updateOp.DisplayAttrs = &framework.DisplayAttributes{OperationVerb: "report", OperationSuffix: "keylime"}
	updateOp.Responses = okResponses(map[string]*framework.FieldSchema{
		"discovered": {Type: framework.TypeInt, Description: "Number of machines in the field unknown that turned out to be hosts. The next read lists these hosts."},
	})
	deleteOp := newWriteOperation(b.deleteKeylimePoll, "Forget the last poll, when no host polls Keylime any more.")
	deleteOp.DisplayAttrs = &framework.DisplayAttributes{OperationSuffix: "keylime-poll"}
	return &framework.Path{
		Pattern:      "keylime$",
		DisplayAttrs: &framework.DisplayAttributes{OperationPrefix: operationPrefix},
		Fields: map[string]*framework.FieldSchema{
			"after":               {Type: framework.TypeString, Query: true, Description: "In a read, start the page after this host."},
			"packed":              {Type: framework.TypeBool, Query: true, Description: "In a read, return only the field page, which takes far less space in the audit log."},
			"hosts":               {Type: framework.TypeSlice, Description: "Updates for at most 50 hosts, each with the fields host, binding, status, violating_files and programs, which answers the host's package list."},
			"report":              {Type: framework.TypeString, Description: "All other fields of a write as one JSON text, because a listener limits the number of strings in a request."},
			"suspend_quarantines": {Type: framework.TypeBool, Description: "Refuse all automatic quarantines for an hour."},
			"removed":             {Type: framework.TypeStringSlice, Description: "UUIDs of the Keylime agents that have been deleted from Keylime."},
			"poll":                {Type: framework.TypeMap, Description: "Set in the last report of a poll. It has the fields interval, in seconds, and error, if the poll failed."},
			"wake":                {Type: framework.TypeMap, Description: "Has the fields port and word. Whenever a package list changes, the active node sends the word by UDP to that port of the caller's address."},
			"unknown":             {Type: framework.TypeSlice, Description: "At most 1000 registered machines that match none of the listed hosts. Used only together with poll."},
		},
		Operations: map[logical.Operation]framework.OperationHandler{
			logical.ReadOperation: &framework.PathOperation{
				Callback: b.readKeylime, Summary: "Read the Keylime attestation state of all hosts.", ForwardPerformanceStandby: true,
				DisplayAttrs: &framework.DisplayAttributes{OperationSuffix: "keylime"},
				Responses: okResponses(map[string]*framework.FieldSchema{
					"poll":        {Type: framework.TypeMap, Description: "The last poll: by, at, interval, error, and stale. Null if there was none."},
					"hosts":       {Type: framework.TypeSlice, Description: "For each host that Keylime knows or should attest: name, tpm_ids, settings, binding, status, violation, requirement, list_digest and programs."},
					"unknown":     {Type: framework.TypeSlice, Description: "Registered machines whose TPM belongs to no host. On the first page only."},
					"removals":    {Type: framework.TypeSlice, Description: "Keylime agents of removed hosts that have not been deleted from Keylime yet. On the first page only."},
					"quarantines": {Type: framework.TypeMap, Description: "The limit on automatic quarantines: remaining, counted and suspended_until. On the first page only."},
					"clock":       {Type: framework.TypeMap, Description: "The clock of require-attestation: stopped, and then the numbers of unattested and of counted hosts, and up to ten names. On the first page only."},
					"unenrolled":  {Type: framework.TypeMap, Description: "The requirements of up to 1000 names that have no host yet. On the first page only."},
					"format":      {Type: framework.TypeInt, Description: "Newest format of a report that this plugin accepts."},
					"next":        {Type: framework.TypeString, Description: "Value of after for the next page. Empty on the last page."},
					"page":        {Type: framework.TypeString, Description: "All other fields as one JSON text, if packed is set."},
				}),
			},
			logical.UpdateOperation: updateOp,
			logical.DeleteOperation: deleteOp,
		},
		HelpSynopsis:    keylimeSynopsis,
		HelpDescription: keylimeDescription,
	}
}

func (b *backend) readKeylime(ctx context.Context, req *logical.Request, d *framework.FieldData) (*logical.Response, error) {
	b.recordsMu.RLock()
	defer b.recordsMu.RUnlock()
	fleet, err := b.readKeylimePage(ctx, req.Storage, d.Get("after").(string))
	if err != nil {
		return nil, err
	}
	text, err := json.Marshal(fleet)
	if err != nil {
		return nil, err
	}
	if d.Get("packed").(bool) {
		return &logical.Response{Data: map[string]any{"page": string(text)}}, nil
	}
	data := map[string]any{"poll": nil, "unknown": []any{}, "removals": []any{}, "next": ""}
	decoder := json.NewDecoder(bytes.NewReader(text))
	decoder.UseNumber() // a float64 cannot hold every revision
	if err := decoder.Decode(&data); err != nil {
		return nil, err
	}
	return &logical.Response{Data: data}, nil
}

func (b *backend) deleteKeylimePoll(ctx context.Context, req *logical.Request, _ *framework.FieldData) (*logical.Response, error) {
	b.recordsMu.Lock()
	defer b.recordsMu.Unlock()
	return responseForWrite(b.transact(ctx, req.Storage, func(s logical.Storage) error { return s.Delete(ctx, keylimePollKey) }))
}

// readKeylimePage returns the page that starts after the given host.
func (b *backend) readKeylimePage(ctx context.Context, s logical.Storage, after string) (*keylimestate.Fleet, error) {
	fleet := &keylimestate.Fleet{Hosts: []keylimestate.Host{}, Format: keylimestate.CurrentFormat}
	if after == "" {
		if err := b.describeKeylimeFleet(ctx, s, fleet); err != nil {
			return nil, err
		}
	}
	return fleet, b.addKeylimeHosts(ctx, s, fleet, after)
}

// describeKeylimeFleet adds the fields that only the first page has.
func (b *backend) describeKeylimeFleet(ctx context.Context, s logical.Storage, fleet *keylimestate.Fleet) error {
	if err := b.describeLastPoll(ctx, s, fleet); err != nil {
		return err
	}
	clock, err := getAttestationClock(ctx, b.cachedReader(s))
	if err != nil {
		return err
	}
	fleet.Clock = &clock.ClockStatus
	limiter, err := loadQuarantineLimiter(ctx, s)
	if err != nil {
		return err
	}
	fleet.Quarantines = limiter.describe(b.wallClock())
	fleet.Unenrolled, err = listUnenrolledRequirements(ctx, b.cachedReader(s))
	return err
}

// addKeylimeHosts fills the rest of a page with hosts that have a Keylime record. It takes at least one
// name, because only a name can mark the start of the next page.
func (b *backend) addKeylimeHosts(ctx context.Context, s logical.Storage, fleet *keylimestate.Fleet, after string) error {
	names, err := s.ListPage(ctx, keylimeHostPrefix, after, maxKeylimePageHosts+1)
	if err != nil {
		return err
	}
	clock, err := getAttestationClock(ctx, b.cachedReader(s))
	if err != nil {
		return err
	}
	pageSize, err := packedSize(fleet)
	if err != nil {
		return err
	}
	for i, name := range names {
		isFull := i == maxKeylimePageHosts || pageSize > maxKeylimePageBytes
		if isFull && i > 0 {
			fleet.Next = names[i-1]
			break
		}
		h, err := b.describeKeylimeHost(ctx, s, name, clock)
		if err != nil {
			return err
		}
		if h == nil {
			continue
		}
		size, err := packedSize(h)
		if err != nil {
			return err
		}
		pageSize += size
		fleet.Hosts = append(fleet.Hosts, *h)
	}
	return nil
}

// packedSize returns the size of a value's JSON inside a JSON string, where each quote and each backslash
// is escaped.
func packedSize(value any) (int, error) {
	text, err := json.Marshal(value)
	return len(text) + bytes.Count(text, []byte(`"`)) + bytes.Count(text, []byte(`\`)), err
}

// describeKeylimeHost returns the Keylime state of one host. It returns nil if the Keylime record
// has no host record, which happens if an older plugin deleted the host.
func (b *backend) describeKeylimeHost(ctx context.Context, s logical.Storage, name string, clock *attestationClock) (*keylimestate.Host, error) {
	record, err := get[keylimestate.Record](ctx, b.cachedReader(s), keylimeHostPrefix+name)
	if err != nil || record == nil {
		return nil, err
	}
	h, err := get[host](ctx, b.cachedReader(s), hostPrefix+name)
	if err != nil || h == nil {
		return nil, err
	}
	result := &keylimestate.Host{Record: *record, Name: name, TPMIDs: h.TPMIDs, Active: h.State == hostActive}
	result.Requirement = h.RequireAttestation.describe(clock)
	id := h.primaryTPMID()
	if id == "" {
		return result, nil
	}
	pinned, err := get[pinRecord](ctx, b.cachedReader(s), pinPrefix+string(id))
	if pinned != nil {
		result.ProvenTPMID = id
	}
	return result, err
}

// maxPollAge returns the age at which a poll becomes stale.
func maxPollAge(poll *keylimestate.Poll) time.Duration {
	return maxMissedPolls*time.Duration(poll.Interval)*time.Second + pollGracePeriod
}

// describeLastPoll adds the last poll, the unknown machines and the queued agent removals to fleet.
func (b *backend) describeLastPoll(ctx context.Context, s logical.Storage, fleet *keylimestate.Fleet) error {
	poll, err := load[keylimestate.Poll](ctx, s, keylimePollKey)
	if err != nil {
		return err
	}
	if poll != nil {
		poll.Stale = b.wallClock().Sub(poll.At) > maxPollAge(poll)
		fleet.Poll = poll
	}
	unknown, err := get[[]keylimestate.Machine](ctx, b.cachedReader(s), keylimeUnknownKey)
	if err != nil {
		return err
	}
	if unknown != nil {
		fleet.Unknown = *unknown
	}
	uuids, err := s.ListPage(ctx, keylimeRemovalPrefix, "", keylimestate.MaxUpdates)
	if err != nil {
		return err
	}
	for _, uuid := range uuids {
		binding, err := load[keylimestate.Binding](ctx, s, keylimeRemovalPrefix+uuid)
		if err != nil {
			return err
		}
		if binding != nil {
			fleet.Removals = append(fleet.Removals, *binding)
		}
	}
	return nil
}

const (
	keylimeSynopsis    = "Read or report whether Keylime attests each host."
	keylimeDescription = `
On the host with the tenant's certificate, omen-agent reads this path, polls Keylime, and writes
the results back. "omen hosts" and "omen status" read them.

A write needs the token of an active host. It cannot change a host's settings, state or TPM.
It can record a violation, which stays until an operator clears it. For hosts that require
attestation, it also decides whether they are restricted.
`
)
