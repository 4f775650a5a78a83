// SPDX-License-Identifier: Apache-2.0

package plugin

import (
	"context"
	"encoding/hex"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/openbao/openbao/sdk/v2/framework"
	"github.com/openbao/openbao/sdk/v2/logical"
)

func (b *backend) pathHostList() *framework.Path {
	return newListPath(hostPrefix, "hosts", "List the hosts.")
}

func (b *backend) pathHost() *framework.Path {
	return &framework.Path{
		Pattern:        hostPrefix + framework.GenericNameRegex("name"),
		DisplayAttrs:   &framework.DisplayAttributes{OperationPrefix: operationPrefix, OperationSuffix: "host"},
		Fields:         hostFields(),
		ExistenceCheck: existenceCheck(hostPrefix),
		Operations: map[logical.Operation]framework.OperationHandler{
			// Forward reads to the active node, which is the only node that knows when a host was
			// last seen.
			logical.ReadOperation: &framework.PathOperation{
				Callback: b.readHost, Summary: "Read a host.", Responses: okResponses(hostResponseFields()),
				ForwardPerformanceStandby: true,
			},
			logical.CreateOperation: newWriteOperation(b.writeHost, "Create a host."),
			logical.UpdateOperation: newWriteOperation(b.writeHost, "Update a host."),
			logical.DeleteOperation: newWriteOperation(b.deleteHost, "Delete a host."),
		},
		HelpSynopsis:    hostSynopsis,
		HelpDescription: hostDescription,
	}
}

func hostFields() map[string]*framework.FieldSchema {
	return map[string]*framework.FieldSchema{
		"name": {Type: framework.TypeString, Description: "Name of the host: 1 to 63 characters of a-z, 0-9 and -, without dots. " +
			"The names root and default are reserved."},
		"tpm_ids": {
			Type: framework.TypeCommaStringSlice,
			Description: "TPM IDs of the machine, sha256-<64 hex digits>, at most 8. The host logs in with the first one. " +
				"The others are reserved, so that the same machine cannot be enrolled under a second name.",
		},
		"ek_certificate_sha256": {
			Type:        framework.TypeString,
			Description: "SHA-256 of the endorsement key certificate in hex, instead of a TPM ID. The first login adds the TPM ID.",
		},
		"ek_issuer_serial": {
			Type: framework.TypeString,
			Description: "SHA-256, in hex, of the issuer's public key (DER SubjectPublicKeyInfo) and the serial number of " +
				"the endorsement key certificate, instead of a TPM ID. The first login adds the TPM ID.",
		},
		"allow_uncertified_ek": {
			Type: framework.TypeBool, Default: false,
			Description: "Allow a listed endorsement key that has no certificate. OpenBao returns a warning.",
		},
		"roles": {
			Type:        framework.TypeCommaStringSlice,
			Description: "Roles that the host may use, at most 64. If empty, the host cannot log in, and OpenBao returns a warning.",
		},
		"pcr_digests": {
			Type: framework.TypeCommaStringSlice,
			Description: "Accepted digests over the role's PCRs for this host, SHA-256 in hex; at most 256. If set, the boot " +
				"must match one of them or one of the role's baselines, even if the role's pcr_values is off. If the " +
				"host's roles use different PCRs, list a digest for each.",
		},
	}
}

func hostResponseFields() map[string]*framework.FieldSchema {
	fields := hostFields()
	delete(fields, "name")
	for name, description := range map[string]string{
		"state":     "State of the host: active, disabled or quarantined.",
		"way_in":    "How the host was enrolled: allow-list, ticket or pending.",
		"enrolled":  "When the host was enrolled, in RFC 3339 format.",
		"last_seen": "When the host last logged in, in RFC 3339 format. Empty if it never has. A failover can lose the last minute of logins.",
		"ak_name":   "Name of the attestation key, in hex. Empty if no key is pinned.",
		"firmware":  "Vendor-specific firmware version of the TPM, in hex.",
		"boot":      "Boot verdict of the last accepted login: accepted, monitored, or not-checked if the TPM measured nothing. Empty if no role checks the boot.",
	} {
		fields[name] = &framework.FieldSchema{Type: framework.TypeString, Description: description}
	}
	fields["would_refuse"] = &framework.FieldSchema{
		Type: framework.TypeCommaStringSlice, Description: "Checks in monitor mode that would have refused the last boot if they were enforced.",
	}
	fields["boot_exemptions"] = &framework.FieldSchema{
		Type: framework.TypeCommaStringSlice, Description: "Enforced checks that the last boot failed without being refused, because the host or a baseline is older than the failed rule.",
	}
	fields["has_boot_signers"] = &framework.FieldSchema{
		Type: framework.TypeBool, Description: "Whether the last accepted boot had Secure Boot in effect and named its signers, as a signed boot policy requires.",
	}
	fields["signed_boot"] = &framework.FieldSchema{
		Type: framework.TypeMap, Description: "The host's signed boot policy, with the fields enforced, signers and options. Empty if the host has none.",
	}
	fields["login_key"] = &framework.FieldSchema{
		Type: framework.TypeMap, Description: "The host's login key, with the fields that the path host/<name>/login-key describes. Absent if the host has no key yet.",
	}
	fields["last_refusal"] = &framework.FieldSchema{
		Type: framework.TypeMap, Description: "Why the last login attempt was refused, with the fields at, rule and detail. Empty after a " +
			"successful login and after a failover.",
	}
	fields["state_change"] = &framework.FieldSchema{
		Type: framework.TypeMap, Description: "The last state change, with the fields at, by (a host or a token's display name) and reason. Empty if the state has never changed.",
	}
	fields["report"] = &framework.FieldSchema{
		Type: framework.TypeMap, Description: "The host's last report. Its field at is the time when it was stored. Empty if the host has not reported.",
	}
	for name, description := range map[string]string{
		"reset_count":   "Reset count of the TPM at the last accepted login.",
		"restart_count": "Restart count of the TPM since that reset.",
	} {
		fields[name] = &framework.FieldSchema{Type: framework.TypeInt64, Description: description}
	}
	return fields
}

func (b *backend) readHost(ctx context.Context, req *logical.Request, d *framework.FieldData) (*logical.Response, error) {
	name := d.Get("name").(string)
	h, err := load[host](ctx, req.Storage, hostPrefix+name)
	if err != nil || h == nil {
		return nil, err
	}
	data, err := b.describeHost(ctx, recordReader{storage: req.Storage}, name, h)
	if err != nil {
		return nil, err
	}
	return &logical.Response{Data: data}, nil
}

// describeHost returns the response data for a host: its record, last report, last login and pin.
func (b *backend) describeHost(ctx context.Context, rd recordReader, name string, h *host) (map[string]any, error) {
	report, err := describeLastReport(ctx, rd, name, h)
	if err != nil {
		return nil, err
	}
	data := map[string]any{
		"tpm_ids": h.TPMIDs, "ek_certificate_sha256": h.EKCertificateSHA256, "ek_issuer_serial": h.EKIssuerSerial,
		"roles": h.Roles, "pcr_digests": h.PCRDigests, "allow_uncertified_ek": h.AllowUncertifiedEK,
		"state": string(h.State), "way_in": string(h.WayIn), "enrolled": h.Enrolled.Format(time.RFC3339),
		"last_seen": "", "ak_name": "", "firmware": "", "reset_count": 0, "restart_count": 0,
		"boot": "", "would_refuse": []string{}, "last_refusal": b.describeLastRefusal(h), "report": report,
		"state_change": h.StateChange.describe(), "signed_boot": describeSignedBoot(h.SignedBoot),
		"boot_exemptions": []string{}, "has_boot_signers": false,
	}
	if err := b.addLoginKey(ctx, rd, name, h, data); err != nil {
		return nil, err
	}
	if len(h.TPMIDs) == 0 {
		return data, nil
	}
	lastSeen, ok, err := b.lastSeen.get(ctx, rd.storage, h.TPMIDs[0])
	if err != nil {
		return nil, err
	}
	if ok {
		data["last_seen"] = time.Unix(lastSeen.unixTime, 0).UTC().Format(time.RFC3339)
	}
	p, err := get[pinRecord](ctx, rd, pinPrefix+string(h.TPMIDs[0]))
	if err != nil || p == nil {
		return data, err
	}
	ak, err := p.parseAK()
	if err != nil {
		return nil, err
	}
	data["ak_name"] = hex.EncodeToString(ak.Name())
	data["firmware"] = fmt.Sprintf("%016x", p.Firmware)
	data["reset_count"] = p.ResetCount
	data["restart_count"] = p.RestartCount
	maps.Copy(data, p.describeBoot(h.Roles))
	return data, nil
}

// describeBoot combines the cached verdicts for the given roles into response data.
func (p *pinRecord) describeBoot(roles []string) map[string]any {
	var boot string
	var hasSigners bool
	wouldRefuse := []string{}
	exemptions := []string{}
	for _, role := range roles {
		verdict, ok := p.Accepted[role]
		if !ok {
			continue
		}
		// The weakest status sorts last: "accepted" < "monitored" < "not-checked".
		boot = max(boot, verdict.Boot)
		wouldRefuse = append(wouldRefuse, verdict.WouldRefuse...)
		hasSigners = hasSigners || verdict.HasSigners
		for _, check := range slices.Concat(verdict.Exemptions, verdict.Undecided) {
			exemptions = append(exemptions, string(check))
		}
	}
	slices.Sort(wouldRefuse)
	slices.Sort(exemptions)
	return map[string]any{
		"boot": boot, "would_refuse": slices.Compact(wouldRefuse),
		"boot_exemptions": slices.Compact(exemptions), "has_boot_signers": hasSigners,
	}
}

func (b *backend) writeHost(ctx context.Context, req *logical.Request, d *framework.FieldData) (*logical.Response, error) {
	name := d.Get("name").(string)
	if err := validateHostName(name); err != nil {
		return responseForWrite(err)
	}
	b.recordsMu.Lock()
	defer b.recordsMu.Unlock()
	var prev, h *host
	var missing []string
	resp, err := responseForWrite(b.editHosts(ctx, req.Storage, func(tx *hostTx) (err error) {
		if prev, err = load[host](ctx, tx, hostPrefix+name); err != nil {
			return err
		}
		if h, err = b.updatedHost(prev, d); err != nil {
			return err
		}
		if missing, err = missingRoles(ctx, tx, h.Roles); err != nil {
			return err
		}
		return b.putHost(ctx, tx, name, prev, h, "replaced")
	}))
	if err == nil && !resp.IsError() {
		addHostWarnings(resp, name, prev, h)
		warnMissingRoles(resp, missing)
	}
	return resp, err
}

// updatedHost returns a copy of prev, or a new record if prev is nil, with the fields of d applied.
func (b *backend) updatedHost(prev *host, d *framework.FieldData) (*host, error) {
	h := newHost(methodAllowList, b.wallClock())
	if prev != nil {
		*h = *prev
	}
	err := h.applyFields(d)
	return h, err
}

// addHostWarnings warns about effects of a host write that the operator may not have intended.
func addHostWarnings(resp *logical.Response, name string, prev, h *host) {
	if len(h.Roles) == 0 {
		resp.AddWarning("host " + name + " has no roles and cannot log in")
	}
	if h.AllowUncertifiedEK {
		resp.AddWarning("allow_uncertified_ek: no vendor certifies that the endorsement key of host " + name + " is in a TPM")
	}
	if !primaryTPMChanged(prev, h) {
		return
	}
	old := string(prev.primaryTPMID())
	if slices.Contains(h.TPMIDs, prev.primaryTPMID()) {
		resp.AddWarning(old + " is now a reserved TPM ID and cannot log in. Its attestation key and counters were deleted")
		return
	}
	resp.AddWarning(old + " was removed from the host, so tombstone/" + old + " now blocks it and its attestation key. If this is the same TPM with another endorsement key, delete the " +
		"tombstone and add this TPM ID at the end of tpm_ids")
}

func (b *backend) deleteHost(ctx context.Context, req *logical.Request, d *framework.FieldData) (*logical.Response, error) {
	name := d.Get("name").(string)
	if err := validateHostName(name); err != nil {
		// Without this error, deleting "Spire" would succeed and leave "spire" in place.
		return responseForWrite(err)
	}
	b.recordsMu.Lock()
	defer b.recordsMu.Unlock()
	return nil, b.editHosts(ctx, req.Storage, func(tx *hostTx) error {
		return b.removeHost(ctx, tx, name)
	})
}

const (
	hostSynopsis    = "Manage hosts, their TPMs and the roles they may use."
	hostDescription = `
A TPM that is not listed in a host record cannot log in, unless the role's way_in
allows it to become a host.

List the TPM IDs of all of the machine's endorsement keys in tpm_ids. The server treats an
unlisted endorsement key as another machine.

Deleting a host, or removing a TPM ID or certificate from it, leaves a tombstone. The
TPM cannot be enrolled again until you delete the tombstone. Changing the first TPM ID
also removes the stored attestation key, counters and verdicts.

Tokens of a deleted host remain valid until they expire, after at most 15 minutes. Its
certificates remain valid until they expire or are revoked.

Fields that a write omits keep their value.
`
)
