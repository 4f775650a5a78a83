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

// maxFleetLockDuration limits the time for which a crashed client can keep the fleet locked.
const maxFleetLockDuration = 15 * time.Minute

// fleetRevision records who last changed the fleet, and when. It also acts as a lock. A client
// updates the revision before making any other change, and if several clients try at once, only one
// succeeds.
type fleetRevision struct {
	Number       int       `json:"revision"`
	JoinDocument string    `json:"join_document"` // SHA-256 of the document for new hosts, or ""
	By           string    `json:"by"`
	Since        time.Time `json:"since"`
	BusyUntil    time.Time `json:"busy_until,omitzero"`
}

func (b *backend) pathFleet() *framework.Path {
	revisionField := &framework.FieldSchema{Type: framework.TypeInt, Description: "Revision to send with the next write. While the " +
		"fleet is locked, only the lock's holder knows the current revision."}
	busyUntilField := &framework.FieldSchema{Type: framework.TypeString, Description: "When the lock expires, " +
		"in RFC 3339 format. Empty if the fleet is not locked."}
	return &framework.Path{
		Pattern:      fleetKey,
		DisplayAttrs: &framework.DisplayAttributes{OperationPrefix: operationPrefix},
		Fields: map[string]*framework.FieldSchema{
			"revision": {Type: framework.TypeInt, Required: true, Description: "Current revision, from the last read or " +
				"from the response to the last write."},
			"join_document": {Type: framework.TypeString, Description: "SHA-256 of the join document for new hosts. The document must be stored."},
			"busy": {Type: framework.TypeDurationSecond, Description: "Lock the fleet for this long, at most 15 " +
				"minutes. Each write can extend it."},
			"done": {Type: framework.TypeBool, Default: false, Description: "End the change and release the lock."},
			"by":   {Type: framework.TypeString, Description: "Author of the change, shown to other operators. Defaults to the token's display name."},
		},
		Operations: map[logical.Operation]framework.OperationHandler{
			// Forward reads to the active node, because the client needs the latest revision for
			// its next write.
			logical.ReadOperation: &framework.PathOperation{
				Callback: b.readFleet, Summary: "Read the revision of the fleet.", ForwardPerformanceStandby: true,
				DisplayAttrs: &framework.DisplayAttributes{OperationSuffix: "fleet"},
				Responses: okResponses(map[string]*framework.FieldSchema{
					"revision":      revisionField,
					"join_document": {Type: framework.TypeString, Description: "SHA-256 of the join document for new hosts. Empty if there is none."},
					"by":            {Type: framework.TypeString, Description: "Author of the last write."},
					"since":         {Type: framework.TypeString, Description: "When the last change began, in RFC 3339 format."},
					"busy_until":    busyUntilField,

					"records_login_keys": {Type: framework.TypeBool, Description: "Always true. A plugin without this field refuses the logins of a current omen-agent."},
				}),
			},
			logical.UpdateOperation: &framework.PathOperation{
				Callback: b.writeFleet, Summary: "Take, extend or release the fleet lock.",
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
		"records_login_keys": true,
	}
	if r.isLocked(now) {
		// Hide the current revision. Only the lock holder may know it, because it lets a client
		// write while the fleet is locked.
		data["revision"] = r.Number - 1
	}
	return &logical.Response{Data: data}, nil
}

func (b *backend) writeFleet(ctx context.Context, req *logical.Request, d *framework.FieldData) (*logical.Response, error) {
	var next *fleetRevision
	now := b.wallClock().UTC()
	b.recordsMu.Lock()
	defer b.recordsMu.Unlock()
	resp, err := responseForWrite(b.transact(ctx, req.Storage, func(s logical.Storage) error {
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

// loadFleetRevision returns the stored revision, or revision 0 if the fleet has never been written.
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

// formatTime formats t as RFC 3339 for a response. It returns "" for the zero time.
func formatTime(t time.Time) string {
	if t.IsZero() {
		return ""
	}
	return t.Format(time.RFC3339)
}

// checkRevision rejects a write that does not carry the current revision number.
func (r *fleetRevision) checkRevision(d *framework.FieldData, now time.Time) error {
	clientRevision, ok := d.GetOk("revision")
	switch {
	case !ok:
		return userError("revision is required: read it first")
	case clientRevision.(int) == r.Number:
		return nil
	case r.isLocked(now):
		return userErrorf("%s has been changing the fleet since %s. Try again when that is done, at %s at the latest",
			r.By, termsafe.Time(r.Since), termsafe.Time(r.BusyUntil))
	default:
		return userErrorf("%s changed the fleet at %s, after you read it. Its revision is now %d, not %d. Read it again",
			r.By, termsafe.Time(r.Since), r.Number, clientRevision)
	}
}

// next returns the revision that follows r. While the fleet is locked, the author and the start
// time stay the same.
func (r *fleetRevision) next(displayName string, d *framework.FieldData, now time.Time) *fleetRevision {
	next := *r
	next.Number++
	if r.isLocked(now) {
		return &next
	}
	next.Since = now.Truncate(time.Second)
	next.BusyUntil = time.Time{}
	next.By = cmp.Or(termsafe.ShortLine(d.Get("by").(string), maxAuthorLength), termsafe.ShortLine(displayName, maxAuthorLength), "another operator")
	return &next
}

// applyFields applies the busy, done and join_document fields of a request.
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

// checkJoinDocumentExists checks that name is empty or the hash of a stored join document.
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

// maxAuthorLength limits the author's name, in bytes.
const maxAuthorLength = 128

const (
	fleetSynopsis    = "Lock the fleet while a program changes it."
	fleetDescription = `
Programs that change hosts, roles and policies use this path as a lock. Read the revision,
then write it back with the field busy before your first change. The response contains the
next revision, which only you know. Send the latest revision with each further write.

A write with any other revision fails, and the error says who holds the lock and since when.
If your program stops, the lock expires by itself.

The omen command reads the fleet's addresses from the document in join_document.
`
)
