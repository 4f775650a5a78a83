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

// maxBusy is how long an operator's program that died can keep the others waiting.
const maxBusy = 15 * time.Minute

// revision is by whom and when the fleet was changed last. Operators' programs write it
// before they change anything, so that of two at once one goes on.
type revision struct {
	Number       int       `json:"revision"`
	JoinDocument string    `json:"join_document"` // SHA-256 of the one that hosts join by; empty: none
	By           string    `json:"by"`
	Since        time.Time `json:"since"`
	BusyUntil    time.Time `json:"busy_until,omitzero"`
}

func (b *backend) pathFleet() *framework.Path {
	number := &framework.FieldSchema{Type: framework.TypeInt, Description: "Revision to send with the next write. While a " +
		"change is in progress, only its author knows it."}
	until := &framework.FieldSchema{Type: framework.TypeString, Description: "When the current change ends at the latest, " +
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
				Responses: ok(map[string]*framework.FieldSchema{
					"revision":      number,
					"join_document": {Type: framework.TypeString, Description: "SHA-256 of the join document for new hosts. Empty if there is none."},
					"by":            {Type: framework.TypeString, Description: "Author of the last write."},
					"since":         {Type: framework.TypeString, Description: "When the last change began, RFC 3339."},
					"busy_until":    until,
				}),
			},
			logical.UpdateOperation: &framework.PathOperation{
				Callback: b.writeFleet, Summary: "Begin, continue or end a change of the fleet.",
				ForwardPerformanceStandby: true, ForwardPerformanceSecondary: true,
				DisplayAttrs: &framework.DisplayAttributes{OperationVerb: "change", OperationSuffix: "fleet"},
				Responses:    ok(map[string]*framework.FieldSchema{"revision": number, "busy_until": until}),
			},
		},
		HelpSynopsis:    fleetSynopsis,
		HelpDescription: fleetDescription,
	}
}

func (b *backend) readFleet(ctx context.Context, req *logical.Request, _ *framework.FieldData) (*logical.Response, error) {
	r, err := loadRevision(ctx, req.Storage)
	if err != nil {
		return nil, err
	}
	now := b.wallClock()
	data := map[string]any{
		"revision": r.Number, "join_document": r.JoinDocument, "by": r.By, "since": moment(r.Since), "busy_until": r.busyUntil(now),
	}
	if r.busy(now) {
		data["revision"] = r.Number - 1 // theirs is how the server knows them again
	}
	return &logical.Response{Data: data}, nil
}

func (b *backend) writeFleet(ctx context.Context, req *logical.Request, d *framework.FieldData) (*logical.Response, error) {
	var next *revision
	now := b.wallClock().UTC()
	b.records.Lock()
	defer b.records.Unlock()
	resp, err := answer(b.change(ctx, req.Storage, func(s logical.Storage) error {
		before, err := loadRevision(ctx, s)
		if err != nil {
			return err
		}
		if err := before.checkTurn(d, now); err != nil {
			return err
		}
		next = before.next(req.DisplayName, d, now)
		if err := next.set(ctx, s, d, now); err != nil {
			return err
		}
		return save(ctx, s, fleetKey, next)
	}))
	if err == nil && !resp.IsError() {
		resp.Data = map[string]any{"revision": next.Number, "busy_until": next.busyUntil(now)}
	}
	return resp, err
}

// loadRevision is the fleet's revision; 0 before the first one.
func loadRevision(ctx context.Context, s logical.Storage) (*revision, error) {
	r, err := load[revision](ctx, s, fleetKey)
	if err != nil || r != nil {
		return r, err
	}
	return new(revision), nil
}

func (r *revision) busy(now time.Time) bool { return now.Before(r.BusyUntil) }

func (r *revision) busyUntil(now time.Time) string {
	if !r.busy(now) {
		return ""
	}
	return moment(r.BusyUntil)
}

// moment is a time as answers have it; empty where there is none.
func moment(t time.Time) string {
	if t.IsZero() {
		return ""
	}
	return t.Format(time.RFC3339)
}

// checkTurn refuses who does not go by the last revision.
func (r *revision) checkTurn(d *framework.FieldData, now time.Time) error {
	given, said := d.GetOk("revision")
	switch {
	case !said:
		return mistake("revision is required: read it first")
	case given.(int) == r.Number:
		return nil
	case r.busy(now):
		return mistakef("%s has been changing the fleet since %s: try again when that is done, at %s at the latest",
			r.By, moment(r.Since), moment(r.BusyUntil))
	default:
		return mistakef("%s changed the fleet at %s, after you read it: its revision is %d, not %d. Read it again",
			r.By, moment(r.Since), r.Number, given)
	}
}

// next is the revision after r. Whoever is busy has begun once.
func (r *revision) next(displayName string, d *framework.FieldData, now time.Time) *revision {
	next := *r
	next.Number++
	if r.busy(now) {
		return &next
	}
	next.Since, next.BusyUntil = now.Truncate(time.Second), time.Time{}
	next.By = cmp.Or(termsafe.Short(d.Get("by").(string), maxBy), termsafe.Short(displayName, maxBy), "somebody")
	return &next
}

// set takes over the fields that a write names.
func (r *revision) set(ctx context.Context, s logical.Storage, d *framework.FieldData, now time.Time) error {
	if v, said := d.GetOk("busy"); said {
		busy, good := seconds(v.(int), maxBusy)
		if !good {
			return mistakef("busy must be at most %s: extend it with further writes", maxBusy)
		}
		r.BusyUntil = now.Add(busy)
	}
	if d.Get("done").(bool) {
		r.BusyUntil = time.Time{}
	}
	if v, said := d.GetOk("join_document"); said {
		r.JoinDocument = digest(v.(string))
		return checkStored(ctx, s, r.JoinDocument)
	}
	return nil
}

// checkStored wants a join document that hosts get; none at all will do, too.
func checkStored(ctx context.Context, s logical.Storage, name string) error {
	if name == "" {
		return nil
	}
	if !isSHA256(name) {
		return mistake("join_document must be 64 hex digits")
	}
	text, err := loadDocument(ctx, s, name)
	if err == nil && text == nil {
		err = mistakef("join document %s does not exist: store it first", name)
	}
	return err
}

// maxBy bounds what somebody calls themselves, in bytes.
const maxBy = 128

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
