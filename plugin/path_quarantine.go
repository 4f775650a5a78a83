// SPDX-License-Identifier: Apache-2.0

package plugin

import (
	"context"
	"slices"
	"time"

	"github.com/openbao/openbao/sdk/v2/framework"
	"github.com/openbao/openbao/sdk/v2/logical"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/attest/quarantine"
)

// quarantines limits what hosts can do to each other. It is stored, so that neither a restart nor
// a host that was taken gets around it.
type quarantines struct {
	Done    []time.Time `json:"done"`             // within the last hour
	Refused time.Time   `json:"refused,omitzero"` // the last request that was one too many
}

// allow notes a request, and reports whether it is within the limit. A refusal prolongs the stop:
// otherwise a bad policy would still take the whole fleet, three hosts an hour.
func (q *quarantines) allow(now time.Time) bool {
	q.Done = slices.DeleteFunc(q.Done, func(at time.Time) bool { return now.Sub(at) >= time.Hour })
	if len(q.Done) >= quarantine.PerHour || now.Sub(q.Refused) < time.Hour {
		q.Refused = now
		return false
	}
	q.Done = append(q.Done, now)
	return true
}

func (b *backend) pathQuarantine() *framework.Path {
	write := written(b.quarantine, "Quarantine a host at the request of another host.")
	write.Responses = ok(map[string]*framework.FieldSchema{
		"outcome": {Type: framework.TypeString, Description: "quarantined, already-quarantined, disabled, unknown-tpm, own-tpm, just-enabled or stopped."},
		"host":    {Type: framework.TypeString, Description: "Name of the host that has the TPM. Empty: there is none."},
	})
	return &framework.Path{
		Pattern:      "quarantine$",
		DisplayAttrs: &framework.DisplayAttributes{OperationPrefix: operationPrefix, OperationVerb: "request", OperationSuffix: "quarantine"},
		Fields: map[string]*framework.FieldSchema{
			"tpm_id": {Type: framework.TypeString, Required: true, Description: "Any of the TPM IDs of the host."},
			"reason": {Type: framework.TypeString, Description: "Why, for operators. The first 256 characters are stored."},
			"failing_for": {
				Type: framework.TypeDurationSecond, Description: "For how long the host has been seen to fail. A host that was enabled in that time stays active.",
			},
		},
		Operations:      map[logical.Operation]framework.OperationHandler{logical.UpdateOperation: write},
		HelpSynopsis:    quarantineSynopsis,
		HelpDescription: quarantineDescription,
	}
}

// accusation is one host's request to quarantine another.
type accusation struct {
	by, against attest.TPMID
	reason      string
	since, now  time.Time
}

func (b *backend) quarantine(ctx context.Context, req *logical.Request, d *framework.FieldData) (*logical.Response, error) {
	now, failing := b.wallClock().UTC(), time.Duration(d.Get("failing_for").(int))*time.Second
	a := accusation{against: readTPMID(d.Get("tpm_id").(string)), reason: d.Get("reason").(string), since: now.Add(-failing), now: now}
	if a.against.Check() != nil {
		return answer(mistake("tpm_id is not sha256- followed by 64 hex digits"))
	}
	var err error
	if a.by, err = b.tpmOfCaller(req); err != nil {
		return answer(err)
	}
	b.records.Lock()
	defer b.records.Unlock()
	var said quarantine.Answer
	if err := b.change(ctx, req.Storage, func(s logical.Storage) (err error) { said, err = a.decide(ctx, s); return err }); err != nil {
		return answer(err)
	}
	return &logical.Response{Data: map[string]any{"outcome": string(said.Outcome), "host": said.Host}}, nil
}

const errNoHost = mistake("the token is not that of an active host: operators use host/<name>/quarantine")

// tpmOfCaller returns the TPM ID by which the token of a request has logged in to this mount.
func (b *backend) tpmOfCaller(req *logical.Request) (attest.TPMID, error) {
	entity, err := b.System().EntityInfo(req.EntityID)
	if err != nil {
		return "", err
	}
	for _, alias := range entity.GetAliases() {
		if id := attest.TPMID(alias.GetName()); alias.GetMountAccessor() == req.MountAccessor && id.Check() == nil {
			return id, nil
		}
	}
	return "", errNoHost
}

// hostOfTPM returns the host that has a TPM ID, reserved or not. The record is nil if there is none.
func hostOfTPM(ctx context.Context, s logical.Storage, id attest.TPMID) (string, *host, error) {
	o, err := load[owner](ctx, s, tpmPrefix+string(id))
	if err != nil || o == nil {
		return "", nil, err
	}
	h, err := load[host](ctx, s, hostPrefix+o.Host)
	return o.Host, h, err
}

func (a accusation) decide(ctx context.Context, s logical.Storage) (said quarantine.Answer, err error) {
	by, caller, err := hostOfTPM(ctx, s, a.by)
	if err != nil {
		return said, err
	}
	if caller == nil || caller.State != hostActive {
		return said, errNoHost
	}
	name, h, err := hostOfTPM(ctx, s, a.against)
	if err != nil || h == nil {
		return quarantine.Answer{Outcome: quarantine.Unknown}, err
	}
	if said = (quarantine.Answer{Host: name, Outcome: a.spares(h)}); said.Outcome == "" {
		h.changeState(hostQuarantined, stateChange{At: a.now, By: by, Reason: a.reason})
		said.Outcome, err = a.saveWithinLimit(ctx, s, name, h)
	}
	return said, err
}

// spares returns why a host is left as it is, "" if it is not.
func (a accusation) spares(h *host) quarantine.Outcome {
	switch {
	case slices.Contains(h.TPMIDs, a.by):
		return quarantine.Own
	case h.State == hostQuarantined:
		return quarantine.Already
	case h.State != hostActive:
		return quarantine.Disabled
	case h.StateChange.At.After(a.since):
		return quarantine.Enabled
	}
	return ""
}

// saveWithinLimit stores the record of a quarantined host, unless that is one too many.
func (a accusation) saveWithinLimit(ctx context.Context, s logical.Storage, name string, h *host) (quarantine.Outcome, error) {
	q, err := load[quarantines](ctx, s, quarantinesKey)
	if err != nil {
		return "", err
	}
	if q == nil {
		q = new(quarantines)
	}
	allowed := q.allow(a.now)
	if err := save(ctx, s, quarantinesKey, q); err != nil || !allowed {
		return quarantine.Stopped, err
	}
	return quarantine.Done, save(ctx, s, hostPrefix+name, h)
}

const (
	quarantineSynopsis    = "Quarantine a host at the request of another host."
	quarantineDescription = `
omen-agent writes here when Keylime has failed a host. The token must be that of an active
host, and cannot quarantine that host itself. At most three hosts are quarantined in an hour.
A fourth is refused, and so is every other until an hour has passed without a refusal.
`
)
