// SPDX-License-Identifier: Apache-2.0

package plugin

import (
	"cmp"
	"context"
	"time"

	"github.com/openbao/openbao/sdk/v2/framework"
	"github.com/openbao/openbao/sdk/v2/logical"

	"funlab.casa/omen/internal/util/termsafe"
)

// maxFleetLockDuration is how long an operator's program that died can keep the others waiting.
const maxFleetLockDuration = 15 * time.Minute

// fleetRevision is by whom and when the fleet was changed last. Operators' programs write it
// before they change anything, so that of two at once one goes on.
type fleetRevision struct {
	Number       int       `json:"revision"`
	JoinDocument string    `json:"join_document"` // SHA-256 of the one that hosts join by; empty: none
	By           string    `json:"by"`
	Since        time.Time `json:"since"`
	BusyUntil    time.Time `json:"busy_until,omitzero"`
}

func (b *backend) pathFleet() *framework.Path {
	revisionField := &framework.FieldSchema{Type: framework.TypeInt, Description: "Revision to send with the next write. While a " +
		"change is in progress, only its author knows it."}
	busyUntilField := &framework.FieldSchema{Type: framework.TypeString, Description: "When the current change ends at the latest, " +
		"RFC 3339. Empty if there is none."}
	return &framework.Path{
		Pattern:      fleetKey,
		DisplayAttrs: &framework.DisplayAttributes{OperationPrefix: operationPrefix},
		Fields: map[string]*framework.FieldSchema{
			"revision": {Type: framework.TypeInt, Required: true, Description: "Current revision, from the last read or " +
				"from the answer to the last write."},
			"join_document": {Type: framework.TypeString, Description: "SHA-256 of the join document for new hosts. The document must be stored."},
			"busy": {Type: framework.TypeDurationSecond, Description: "Lock the fleet for this long, at most 15 " +
				"minutes. Each write can extend it."},
			"done": {Type: framework.TypeBool, Default: false, Description: "End the change and release the lock."},
			"by":   {Type: framework.TypeString, Description: "Author of the change, shown to others. Default: the token's display name."},
		},
		Operations: map[logical.Operation]framework.OperationHandler{
			// On the active node: who reads wants to write.
			logical.ReadOperation: &framework.PathOperation{
				Callback: b.readFleet, Summary: "Read the revision of the fleet.", ForwardPerformanceStandby: true,
				DisplayAttrs: &framework.DisplayAttributes{OperationSuffix: "fleet"},
				Responses: okResponses(map[string]*framework.FieldSchema{
					"revision":      revisionField,
					"join_document": {Type: framework.TypeString, Description: "SHA-256 of the join document for new hosts. Empty if there is none."},
					"by":            {Type: framework.TypeString, Description: "Author of the last write."},
					"since":         {Type: framework.TypeString, Description: "When the last change began, RFC 3339."},
					"busy_until":    busyUntilField,
				}),
			},
			logical.UpdateOperation: &framework.PathOperation{
				Callback: b.writeFleet, Summary: "Begin, continue or end a change of the fleet.",
				ForwardPerformanceStandby: true, ForwardPerformanceSecondary: true,
				DisplayAttrs: &framework.DisplayAttributes{OperationVerb: "change", OperationSuffix: "fleet"},
				Responses:    okResponses(map[string]*framework.FieldSchema{"revision": revisionField, "busy_until": busyUntilField}),
			},
		},
		HelpSynopsis:    fleetSynopsis,
		HelpDescription: fleetDescription,
	}
}

func (b *backend) readFleet(ctx context.Context, req *logical.Request, _ *framework.FieldData) (*logical.Response, error) {
	r, err := loadFleetRevision(ctx, req.Storage)
	if err != nil {
		return nil, err
	}
	now := b.wallClock()
	data := map[string]any{
		"revision": r.Number, "join_document": r.JoinDocument, "by": r.By, "since": formatTime(r.Since), "busy_until": r.formatLockExpiry(now),
	}
	if r.isLocked(now) {
		data["revision"] = r.Number - 1 // theirs is how the server knows them again
	}
	return &logical.Response{Data: data}, nil
}

func (b *backend) writeFleet(ctx context.Context, req *logical.Request, d *framework.FieldData) (*logical.Response, error) {
	var next *fleetRevision
	now := b.wallClock().UTC()
	b.recordsMu.Lock()
	defer b.recordsMu.Unlock()
	resp, err := writeResponse(b.transact(ctx, req.Storage, func(s logical.Storage) error {
		prev, err := loadFleetRevision(ctx, s)
		if err != nil {
			return err
		}
		if err := prev.checkRevision(d, now); err != nil {
			return err
		}
		next = prev.next(req.DisplayName, d, now)
		if err := next.applyFields(ctx, s, d, now); err != nil {
			return err
		}
		return save(ctx, s, fleetKey, next)
	}))
	if err == nil && !resp.IsError() {
		resp.Data = map[string]any{"revision": next.Number, "busy_until": next.formatLockExpiry(now)}
	}
	return resp, err
}

// loadFleetRevision is the fleet's revision; 0 before the first one.
func loadFleetRevision(ctx context.Context, s logical.Storage) (*fleetRevision, error) {
	r, err := load[fleetRevision](ctx, s, fleetKey)
	if err != nil || r != nil {
		return r, err
	}
	return new(fleetRevision), nil
}

func (r *fleetRevision) isLocked(now time.Time) bool { return now.Before(r.BusyUntil) }

func (r *fleetRevision) formatLockExpiry(now time.Time) string {
	if !r.isLocked(now) {
		return ""
	}
	return formatTime(r.BusyUntil)
}

// formatTime is a time as answers have it; empty where there is none.
func formatTime(t time.Time) string {
	if t.IsZero() {
		return ""
	}
	return t.Format(time.RFC3339)
}

// checkRevision refuses who does not go by the last revision.
func (r *fleetRevision) checkRevision(d *framework.FieldData, now time.Time) error {
	given, ok := d.GetOk("revision")
	switch {
	case !ok:
		return userError("revision is required: read it first")
	case given.(int) == r.Number:
		return nil
	case r.isLocked(now):
		return userErrorf("%s has been changing the fleet since %s: try again when that is done, at %s at the latest",
			r.By, formatTime(r.Since), formatTime(r.BusyUntil))
	default:
		return userErrorf("%s changed the fleet at %s, after you read it: its revision is %d, not %d. Read it again",
			r.By, formatTime(r.Since), r.Number, given)
	}
}

// next is the revision after r. Whoever is busy has begun once.
func (r *fleetRevision) next(displayName string, d *framework.FieldData, now time.Time) *fleetRevision {
	next := *r
	next.Number++
	if r.isLocked(now) {
		return &next
	}
	next.Since, next.BusyUntil = now.Truncate(time.Second), time.Time{}
	next.By = cmp.Or(termsafe.Short(d.Get("by").(string), maxAuthorLength), termsafe.Short(displayName, maxAuthorLength), "somebody")
	return &next
}

// applyFields takes over the fields that a write names.
func (r *fleetRevision) applyFields(ctx context.Context, s logical.Storage, d *framework.FieldData, now time.Time) error {
	if v, ok := d.GetOk("busy"); ok {
		duration, valid := boundedSeconds(v.(int), maxFleetLockDuration)
		if !valid {
			return userErrorf("busy must be at most %s: extend it with further writes", maxFleetLockDuration)
		}
		r.BusyUntil = now.Add(duration)
	}
	if d.Get("done").(bool) {
		r.BusyUntil = time.Time{}
	}
	if v, ok := d.GetOk("join_document"); ok {
		r.JoinDocument = normalizeDigest(v.(string))
		return checkJoinDocumentExists(ctx, s, r.JoinDocument)
	}
	return nil
}

// checkJoinDocumentExists wants a join document that hosts get; none at all will do, too.
func checkJoinDocumentExists(ctx context.Context, s logical.Storage, name string) error {
	if name == "" {
		return nil
	}
	if !isSHA256(name) {
		return userError("join_document must be 64 hex digits")
	}
	doc, err := loadJoinDocument(ctx, s, name)
	if err == nil && doc == nil {
		err = userErrorf("join document %s does not exist: store it first", name)
	}
	return err
}

// maxAuthorLength bounds what somebody calls themselves, in bytes.
const maxAuthorLength = 128

const (
	fleetSynopsis    = "Lock the fleet while a program changes it."
	fleetDescription = `
Programs that change hosts, roles and policies use this as a lock. Read the revision,
then write it back with busy before the first change. The answer contains the next
revision, which only this program knows and which it sends with each further write. A
write with another revision fails and names the current author and when the change
began. Send done to release the lock. It expires by itself if the program stops.
join_document names the document for new hosts. omen reads the fleet's addresses from it.
`
)
