// SPDX-License-Identifier: Apache-2.0

package plugin

import (
	"context"
	"slices"
	"time"

	"github.com/openbao/openbao/sdk/v2/framework"
	"github.com/openbao/openbao/sdk/v2/logical"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/internal/shared/keylimestate"
	"funlab.casa/omen/internal/shared/quarantine"
)

func (b *backend) pathQuarantine() *framework.Path {
	updateOp := newWriteOperation(b.handleQuarantine, "Quarantine a host at the request of another host.")
	updateOp.Responses = okResponses(map[string]*framework.FieldSchema{
		"outcome": {Type: framework.TypeString, Description: "One of quarantined, already-quarantined, disabled, unknown-tpm, own-tpm, just-enabled and stopped."},
		"host":    {Type: framework.TypeString, Description: "Name of the host that has the TPM. Empty if no host has it."},
	})
	deleteOp := newWriteOperation(b.resumeQuarantines, "End a suspension of automatic quarantines, and reset the hourly limit.")
	deleteOp.DisplayAttrs = &framework.DisplayAttributes{OperationVerb: "resume", OperationSuffix: "quarantines"}
	return &framework.Path{
		Pattern:      "quarantine$",
		DisplayAttrs: &framework.DisplayAttributes{OperationPrefix: operationPrefix, OperationVerb: "request", OperationSuffix: "quarantine"},
		Fields: map[string]*framework.FieldSchema{
			"tpm_id": {Type: framework.TypeString, Required: true, Description: "Any of the TPM IDs of the host."},
			"reason": {Type: framework.TypeString, Description: "Reason for the quarantine, shown to operators. The first 256 characters are stored."},
			"failing_for": {
				Type: framework.TypeDurationSecond, Description: "How long the host has been failing attestation. A host that an operator enabled during that time stays active.",
			},
		},
		Operations:      map[logical.Operation]framework.OperationHandler{logical.UpdateOperation: updateOp, logical.DeleteOperation: deleteOp},
		HelpSynopsis:    quarantineSynopsis,
		HelpDescription: quarantineDescription,
	}
}

func (b *backend) resumeQuarantines(ctx context.Context, req *logical.Request, _ *framework.FieldData) (*logical.Response, error) {
	b.recordsMu.Lock()
	defer b.recordsMu.Unlock()
	return responseForWrite(b.transact(ctx, req.Storage, func(s logical.Storage) error { return s.Delete(ctx, quarantinesKey) }))
}

// quarantineRequest is one host's request to quarantine another host.
type quarantineRequest struct {
	caller, target    attest.TPMID
	reason            string
	failingSince, now time.Time
}

func (b *backend) handleQuarantine(ctx context.Context, req *logical.Request, d *framework.FieldData) (*logical.Response, error) {
	now := b.wallClock().UTC()
	failingFor := time.Duration(d.Get("failing_for").(int)) * time.Second
	r := quarantineRequest{
		target:       normalizeTPMID(d.Get("tpm_id").(string)),
		reason:       d.Get("reason").(string),
		failingSince: now.Add(-failingFor),
		now:          now,
	}
	if r.target.Check() != nil {
		return responseForWrite(userError("tpm_id is not sha256- followed by 64 hex digits"))
	}
	var err error
	if r.caller, err = b.callerTPMID(req); err != nil {
		return responseForWrite(err)
	}
	b.recordsMu.Lock()
	defer b.recordsMu.Unlock()
	var result quarantine.Response
	err = b.transact(ctx, req.Storage, func(s logical.Storage) (err error) {
		result, err = r.apply(ctx, s)
		return err
	})
	if err != nil {
		return responseForWrite(err)
	}
	if result.Outcome == quarantine.Done {
		b.noteChange(ctx, req.Storage)
	}
	return &logical.Response{Data: map[string]any{"outcome": string(result.Outcome), "host": result.Host}}, nil
}

const errCallerNotActiveHost = userError("the token does not belong to an active host: operators use host/<name>/quarantine")

// callerTPMID returns the TPM ID with which the request's token logged in to this mount.
func (b *backend) callerTPMID(req *logical.Request) (attest.TPMID, error) {
	entity, err := b.System().EntityInfo(req.EntityID)
	if err != nil {
		return "", err
	}
	for _, alias := range entity.GetAliases() {
		if id := attest.TPMID(alias.GetName()); alias.GetMountAccessor() == req.MountAccessor && id.Check() == nil {
			return id, nil
		}
	}
	return "", errCallerNotActiveHost
}

// loadHostByTPMID returns the name and record of the host that lists id, as its primary or a
// reserved ID. The record is nil if there is no such host.
func loadHostByTPMID(ctx context.Context, s logical.Storage, id attest.TPMID) (string, *host, error) {
	ref, err := load[hostRef](ctx, s, tpmPrefix+string(id))
	if err != nil || ref == nil {
		return "", nil, err
	}
	h, err := load[host](ctx, s, hostPrefix+ref.Host)
	return ref.Host, h, err
}

func (r quarantineRequest) apply(ctx context.Context, s logical.Storage) (result quarantine.Response, err error) {
	callerName, caller, err := loadHostByTPMID(ctx, s, r.caller)
	if err != nil {
		return result, err
	}
	if caller == nil || caller.State != hostActive {
		return result, errCallerNotActiveHost
	}
	name, h, err := loadHostByTPMID(ctx, s, r.target)
	if err != nil || h == nil {
		return quarantine.Response{Outcome: quarantine.Unknown}, err
	}
	record, err := load[keylimestate.Record](ctx, s, keylimeHostPrefix+name)
	if err != nil {
		return result, err
	}
	result = quarantine.Response{Host: name, Outcome: r.skipReason(h, record != nil && record.Server)}
	if result.Outcome == "" {
		h.changeState(hostQuarantined, stateChange{At: r.now, By: callerName, Reason: r.reason})
		result.Outcome, err = r.saveWithinLimit(ctx, s, name, h)
	}
	return result, err
}

// skipReason returns the reason not to quarantine h, or "" if h should be quarantined.
func (r quarantineRequest) skipReason(h *host, isKeylimeServer bool) quarantine.Outcome {
	switch {
	case slices.Contains(h.TPMIDs, r.caller):
		return quarantine.Own
	case h.State == hostQuarantined:
		return quarantine.Already
	case h.State != hostActive:
		return quarantine.Disabled
	case isKeylimeServer:
		return quarantine.Own // attestation depends on a server, as it does on the caller
	case h.StateChange.At.After(r.failingSince):
		return quarantine.Enabled
	}
	return ""
}

// saveWithinLimit stores the record of a newly quarantined host, unless that would exceed the rate
// limit.
func (r quarantineRequest) saveWithinLimit(ctx context.Context, s logical.Storage, name string, h *host) (quarantine.Outcome, error) {
	limiter, err := loadQuarantineLimiter(ctx, s)
	if err != nil {
		return "", err
	}
	allowed := limiter.allow(name, r.now)
	if err := save(ctx, s, quarantinesKey, limiter); err != nil {
		return quarantine.Stopped, err
	}
	if !allowed {
		return quarantine.Stopped, nil
	}
	return quarantine.Done, save(ctx, s, hostPrefix+name, h)
}

const (
	quarantineSynopsis    = "Quarantine a host at the request of another host."
	quarantineDescription = `
omen-agent writes to this path when a host violates its Keylime policy. The token must belong to
an active host, and a host cannot quarantine itself or one of Keylime's servers. The outcome is
own-tpm in both cases.

At most three different hosts are quarantined in an hour. A request for a fourth host is refused,
and so are all further requests until an hour has passed without a refusal. Deleting this path
ends that suspension.
`
)
