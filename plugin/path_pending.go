// SPDX-License-Identifier: Apache-2.0

package plugin

import (
	"context"
	"time"

	"github.com/openbao/openbao/sdk/v2/framework"
	"github.com/openbao/openbao/sdk/v2/logical"

	"funlab.casa/omen/attest"
)

func (b *backend) pathPendingList() *framework.Path {
	return newPagedPath(pendingPrefix+"?$", "pending-hosts", pendingSynopsis, pendingDescription,
		detailedListOperation(pendingPrefix, describePending, "List the TPMs that are waiting for approval."))
}

func (b *backend) pathPending() *framework.Path {
	return &framework.Path{
		Pattern:      pendingPrefix + tpmIDPattern,
		DisplayAttrs: &framework.DisplayAttributes{OperationPrefix: operationPrefix, OperationSuffix: "pending-host"},
		Fields:       map[string]*framework.FieldSchema{"tpm_id": tpmIDField()},
		Operations: map[logical.Operation]framework.OperationHandler{
			logical.ReadOperation: &framework.PathOperation{
				Callback: b.readPending, Summary: "Read the details of a TPM that is waiting for approval.", Responses: okResponses(pendingFields()),
			},
		},
		HelpSynopsis:    pendingSynopsis,
		HelpDescription: pendingDescription,
	}
}

func pendingFields() map[string]*framework.FieldSchema {
	fields := map[string]*framework.FieldSchema{}
	for name, description := range map[string]string{
		"role":                  "Role that the host asked for. Not verified.",
		"wanted_name":           "Name that the host asked for. Not verified.",
		"ek_class":              "Class of the endorsement key: hardware, firmware or virtual.",
		"manufacturer":          "Manufacturer of the TPM according to its certificate, quoted.",
		"model":                 "Model of the TPM according to its certificate, quoted.",
		"firmware":              "Firmware version according to the TPM's certificate, quoted.",
		"ek_subject":            "Subject of the endorsement key certificate, quoted.",
		"ek_certificate_sha256": "SHA-256 of the endorsement key certificate, in hex.",
		"pcr_digest":            "Digest over the role's PCRs, in hex. It identifies what the machine booted. Empty if the TPM measured nothing.",
		"source_address":        "Address from which the machine first tried to log in.",
		"first_seen":            "When the machine first tried to log in, in RFC 3339 format.",
	} {
		fields[name] = &framework.FieldSchema{Type: framework.TypeString, Description: description}
	}
	return fields
}

func (b *backend) pathPendingApprove() *framework.Path {
	return &framework.Path{
		Pattern: pendingPrefix + tpmIDPattern + "/approve",
		DisplayAttrs: &framework.DisplayAttributes{
			OperationPrefix: operationPrefix, OperationVerb: "approve", OperationSuffix: "pending-host",
		},
		Fields: map[string]*framework.FieldSchema{
			"tpm_id": tpmIDField(),
			"name":   {Type: framework.TypeString, Required: true, Description: "Name of the new host. It must not exist yet."},
			"roles": {Type: framework.TypeCommaStringSlice, Required: true, Description: "Roles that the host may use. " +
				"The role that the host asked for is not granted automatically."},
		},
		Operations: map[logical.Operation]framework.OperationHandler{
			logical.UpdateOperation: newWriteOperation(b.approvePending, "Approve a waiting TPM and create its host."),
		},
		HelpSynopsis:    approveSynopsis,
		HelpDescription: pendingDescription,
	}
}

func (b *backend) pathPendingDeny() *framework.Path {
	return &framework.Path{
		Pattern: pendingPrefix + tpmIDPattern + "/deny",
		DisplayAttrs: &framework.DisplayAttributes{
			OperationPrefix: operationPrefix, OperationVerb: "deny", OperationSuffix: "pending-host",
		},
		Fields: map[string]*framework.FieldSchema{"tpm_id": tpmIDField()},
		Operations: map[logical.Operation]framework.OperationHandler{
			logical.UpdateOperation: newWriteOperation(b.denyPending, "Deny a waiting TPM and block it."),
		},
		HelpSynopsis:    denySynopsis,
		HelpDescription: pendingDescription,
	}
}

func (b *backend) readPending(ctx context.Context, req *logical.Request, d *framework.FieldData) (*logical.Response, error) {
	p, err := load[pendingTPM](ctx, req.Storage, pendingPrefix+d.Get("tpm_id").(string))
	if err != nil || p == nil {
		return nil, err
	}
	return &logical.Response{Data: describePending(p)}, nil
}

func describePending(p *pendingTPM) map[string]any {
	return map[string]any{
		"role": p.Role, "wanted_name": p.WantedName, "ek_class": string(p.EKClass),
		"manufacturer": p.Manufacturer, "model": p.Model, "firmware": p.Firmware, "ek_subject": p.Subject,
		"ek_certificate_sha256": p.CertificateID, "pcr_digest": p.PCRDigest,
		"source_address": p.Remote, "first_seen": p.FirstSeen.Format(time.RFC3339),
	}
}

func (b *backend) approvePending(ctx context.Context, req *logical.Request, d *framework.FieldData) (*logical.Response, error) {
	id := attest.TPMID(d.Get("tpm_id").(string))
	name := d.Get("name").(string)
	if err := validateHostName(name); err != nil {
		return responseForWrite(err)
	}
	roles := lowerCaseNames(d.Get("roles").([]string))
	var missing []string
	b.recordsMu.Lock()
	defer b.recordsMu.Unlock()
	resp, err := responseForWrite(b.editHosts(ctx, req.Storage, func(tx *hostTx) (err error) {
		if err := b.createHostFromPending(ctx, tx, id, name, roles); err != nil {
			return err
		}
		missing, err = missingRoles(ctx, tx, roles)
		return err
	}))
	if err == nil && !resp.IsError() {
		warnMissingRoles(resp, missing)
	}
	return resp, err
}

// createHostFromPending creates a host record for a TPM in the pending queue.
func (b *backend) createHostFromPending(ctx context.Context, tx *hostTx, id attest.TPMID, name string, roles []string) error {
	p, err := loadPending(ctx, tx, id)
	if err != nil {
		return err
	}
	if len(roles) == 0 {
		return userErrorf("roles is required: the host asked for %s", p.Role)
	}
	existing, err := load[host](ctx, tx, hostPrefix+name)
	if err != nil {
		return err
	}
	if existing != nil {
		return userErrorf("host %s already exists", name)
	}
	h := newHost(methodPending, b.wallClock())
	h.TPMIDs = []attest.TPMID{id}
	h.Roles = roles
	if err := h.validate(); err != nil {
		return err
	}
	return b.putHost(ctx, tx, name, nil, h, "")
}

func loadPending(ctx context.Context, s logical.Storage, id attest.TPMID) (*pendingTPM, error) {
	p, err := load[pendingTPM](ctx, s, pendingPrefix+string(id))
	if err == nil && p == nil {
		err = userErrorf("%s is not waiting for approval", id)
	}
	return p, err
}

func (b *backend) denyPending(ctx context.Context, req *logical.Request, d *framework.FieldData) (*logical.Response, error) {
	id := attest.TPMID(d.Get("tpm_id").(string))
	b.recordsMu.Lock()
	defer b.recordsMu.Unlock()
	return responseForWrite(b.editHosts(ctx, req.Storage, func(tx *hostTx) error {
		p, err := loadPending(ctx, tx, id)
		if err != nil {
			return err
		}
		if err := tx.Delete(ctx, pendingPrefix+string(id)); err != nil {
			return err
		}
		return b.createDenialTombstone(ctx, tx, id, p.AKName)
	}))
}

const (
	pendingSynopsis    = "List or read the TPMs that are waiting for approval."
	approveSynopsis    = "Approve a waiting TPM and create its host."
	denySynopsis       = "Deny a waiting TPM and block it."
	pendingDescription = `
If a role has way_in=pending, an unknown TPM of an accepted class can ask to be enrolled. It
must first prove its identity, as in any login. It is then refused as pending, and listed here
until you approve it with a name and roles, or deny it. Denying leaves a tombstone for the TPM
ID and the attestation key.

pending_limit in config limits the number of waiting TPMs. An entry expires after a week, and
the TPM can then ask again.

Text from the TPM's certificate is quoted, so that it cannot control your terminal.
`
)
