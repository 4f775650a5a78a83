// SPDX-License-Identifier: Apache-2.0

package plugin

import (
	"context"
	"encoding/base64"
	"io"
	"slices"
	"strings"
	"time"

	"github.com/openbao/openbao/sdk/v2/framework"
	"github.com/openbao/openbao/sdk/v2/logical"

	"funlab.casa/omen/attest"
)

func (b *backend) pathTicketList() *framework.Path {
	// The pattern must end in a slash, because the same path without the slash issues a ticket.
	return newPagedPath(ticketPrefix+"$", "tickets", ticketsSynopsis, ticketDescription,
		detailedListOperation(ticketPrefix, describeTicket, "List the tickets by their SHA-256."))
}

func (b *backend) pathNewTicket() *framework.Path {
	return &framework.Path{
		Pattern:      "ticket$",
		DisplayAttrs: &framework.DisplayAttributes{OperationPrefix: operationPrefix, OperationVerb: "issue", OperationSuffix: "ticket"},
		Fields: map[string]*framework.FieldSchema{
			"role":   {Type: framework.TypeLowerCaseString, Required: true, Description: "Role that the host logs in with. It must have way_in=ticket."},
			"host":   {Type: framework.TypeString, Required: true, Description: "Name of the new host. It must not exist yet."},
			"roles":  {Type: framework.TypeCommaStringSlice, Description: "Roles that the host may use. The list must include the login role, which is also the default."},
			"tpm_id": {Type: framework.TypeString, Description: "TPM ID of the only TPM that can use the ticket. Required unless any_tpm is set."},
			"any_tpm": {Type: framework.TypeBool, Default: false, Description: "Allow any TPM that the role accepts to use " +
				"the ticket. Mutually exclusive with tpm_id. OpenBao returns a warning, because anyone who has the ticket can " +
				"use it."},
			"ttl": {
				Type: framework.TypeDurationSecond, Default: int(defaultTicketTTL.Seconds()),
				Description: "How long the ticket is valid; at most 24 hours.",
			},
		},
		Operations: map[logical.Operation]framework.OperationHandler{
			logical.UpdateOperation: &framework.PathOperation{
				Callback: b.issueTicket, Summary: "Issue a one-time ticket. The response must be wrapped.",
				ForwardPerformanceStandby: true, ForwardPerformanceSecondary: true,
				Responses: okResponses(map[string]*framework.FieldSchema{
					"ticket":    {Type: framework.TypeString, Description: "The ticket, base64."},
					"ticket_id": {Type: framework.TypeString, Description: "SHA-256 of the ticket in hex, used to read or delete it."},
					"expires":   {Type: framework.TypeString, Description: "When the ticket expires, in RFC 3339 format."},
				}),
			},
		},
		HelpSynopsis:    ticketSynopsis,
		HelpDescription: ticketDescription,
	}
}

func (b *backend) pathTicket() *framework.Path {
	return &framework.Path{
		Pattern:      ticketPrefix + "(?P<ticket_id>[0-9a-f]{64})",
		DisplayAttrs: &framework.DisplayAttributes{OperationPrefix: operationPrefix, OperationSuffix: "ticket"},
		Fields: map[string]*framework.FieldSchema{
			"ticket_id": {Type: framework.TypeString, Description: "SHA-256 of the ticket, in hex."},
		},
		Operations: map[logical.Operation]framework.OperationHandler{
			logical.ReadOperation: &framework.PathOperation{
				Callback: b.readTicket, Summary: "Read what a ticket is for and which TPM used it.",
				Responses: okResponses(map[string]*framework.FieldSchema{
					"host":     {Type: framework.TypeString, Description: "Name of the host that the ticket creates."},
					"role":     {Type: framework.TypeString, Description: "Role that the host logs in with."},
					"roles":    {Type: framework.TypeStringSlice, Description: "Roles that the host may use."},
					"tpm_id":   {Type: framework.TypeString, Description: "TPM ID of the only TPM that can use the ticket. Empty if any TPM can."},
					"expires":  {Type: framework.TypeString, Description: "When the ticket expires, in RFC 3339 format."},
					"spent_by": {Type: framework.TypeString, Description: "TPM that used the ticket. Empty if the ticket is unused."},
					"spent_at": {Type: framework.TypeString, Description: "When the ticket was used, in RFC 3339 format. Empty if the ticket is unused."},
				}),
			},
			logical.DeleteOperation: newWriteOperation(b.deleteTicket, "Delete a ticket. It can no longer be used."),
		},
		HelpSynopsis:    ticketSynopsis,
		HelpDescription: ticketDescription,
	}
}

func (b *backend) issueTicket(ctx context.Context, req *logical.Request, d *framework.FieldData) (*logical.Response, error) {
	if req.WrapInfo == nil || req.WrapInfo.TTL <= 0 {
		return logical.ErrorResponse("a ticket is only returned wrapped: use -wrap-ttl or the header X-Vault-Wrap-TTL"), nil
	}
	ttl, ok := boundedSeconds(d.Get("ttl").(int), maxTicketTTL)
	if !ok || ttl == 0 {
		return logical.ErrorResponse("ttl must be greater than 0 and at most %s", maxTicketTTL), nil
	}
	t := &ticket{
		Host: d.Get("host").(string), Role: d.Get("role").(string), Roles: lowerCaseNames(d.Get("roles").([]string)),
		TPMID: normalizeTPMID(d.Get("tpm_id").(string)), Expires: b.wallClock().Add(ttl).UTC().Truncate(time.Second),
	}
	if len(t.Roles) == 0 {
		t.Roles = []string{t.Role}
	}
	secret := make(attest.Ticket, attest.TicketSize)
	if _, err := io.ReadFull(b.random, secret); err != nil {
		return nil, err
	}
	b.recordsMu.Lock()
	defer b.recordsMu.Unlock()
	var missing []string
	resp, err := responseForWrite(b.transact(ctx, req.Storage, func(s logical.Storage) (err error) {
		if err := t.validate(ctx, s, d.Get("any_tpm").(bool)); err != nil {
			return err
		}
		if missing, err = missingRoles(ctx, s, t.Roles); err != nil {
			return err
		}
		return save(ctx, s, ticketKey(secret), t)
	}))
	if err == nil && !resp.IsError() {
		t.addWarnings(resp, missing)
		resp.Data = map[string]any{
			"ticket":    base64.StdEncoding.EncodeToString(secret),
			"ticket_id": strings.TrimPrefix(ticketKey(secret), ticketPrefix),
			"expires":   t.Expires.Format(time.RFC3339),
		}
	}
	return resp, err
}

// addWarnings warns about unknown roles and about a ticket that any TPM can redeem.
func (t *ticket) addWarnings(resp *logical.Response, missing []string) {
	warnMissingRoles(resp, missing)
	if t.TPMID == "" {
		resp.AddWarning("any_tpm: the first machine to use the ticket becomes host " + t.Host + ", with any TPM that the role accepts. That includes a deleted or denied TPM with another " +
			"endorsement key")
	}
}

// validate rejects a ticket that no TPM could redeem. It also rejects a ticket that is not bound to
// a TPM, unless anyTPM is set.
func (t *ticket) validate(ctx context.Context, s logical.Storage, anyTPM bool) error {
	if err := validateHostName(t.Host); err != nil {
		return err
	}
	if (t.TPMID == "") != anyTPM {
		return userError("set either tpm_id or any_tpm=true")
	}
	if t.TPMID != "" && t.TPMID.Check() != nil {
		return userError("tpm_id must be sha256- followed by 64 hex digits")
	}
	if len(t.Roles) > maxHostRoles || !slices.Contains(t.Roles, t.Role) {
		return userErrorf("roles must include role and have at most %d entries", maxHostRoles)
	}
	r, err := load[role](ctx, s, rolePrefix+t.Role)
	if err != nil {
		return err
	}
	if r == nil || r.WayIn != methodTicket {
		return userError("role must have way_in=ticket")
	}
	existing, err := load[host](ctx, s, hostPrefix+t.Host)
	if err != nil {
		return err
	}
	if existing != nil {
		return userErrorf("host %s already exists: a ticket only creates hosts", t.Host)
	}
	return nil
}

func (b *backend) readTicket(ctx context.Context, req *logical.Request, d *framework.FieldData) (*logical.Response, error) {
	t, err := load[ticket](ctx, req.Storage, ticketPrefix+d.Get("ticket_id").(string))
	if err != nil || t == nil {
		return nil, err
	}
	return &logical.Response{Data: describeTicket(t)}, nil
}

func describeTicket(t *ticket) map[string]any {
	data := map[string]any{
		"host": t.Host, "role": t.Role, "roles": t.Roles, "tpm_id": string(t.TPMID),
		"expires": t.Expires.Format(time.RFC3339), "spent_by": string(t.SpentBy), "spent_at": "",
	}
	if !t.SpentAt.IsZero() {
		data["spent_at"] = t.SpentAt.Format(time.RFC3339)
	}
	return data
}

func (b *backend) deleteTicket(ctx context.Context, req *logical.Request, d *framework.FieldData) (*logical.Response, error) {
	b.recordsMu.Lock()
	defer b.recordsMu.Unlock()
	return nil, b.transact(ctx, req.Storage, func(s logical.Storage) error {
		return s.Delete(ctx, ticketPrefix+d.Get("ticket_id").(string))
	})
}

const (
	ticketsSynopsis   = "List the tickets."
	ticketSynopsis    = "Issue, read or delete one-time tickets that enrol hosts."
	ticketDescription = `
A ticket is 32 random bytes. It is returned only once, in a wrapped response that can be
unwrapped only once. OpenBao stores only its SHA-256, the ticket_id.

An unknown TPM that logs in with a ticket becomes the host that the ticket names, with the
ticket's roles. A ticket never changes an existing host. Deleting a ticket does not delete its
host.

Prefer tpm_id, which binds the ticket to one TPM. If a second TPM presents a used ticket, it
is refused and an alarm is raised.
`
)
