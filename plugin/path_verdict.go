// SPDX-License-Identifier: Apache-2.0

package plugin

import (
	"context"
	"encoding/json"
	"fmt"
	"time"

	"github.com/openbao/openbao/sdk/v2/framework"
	"github.com/openbao/openbao/sdk/v2/logical"
)

func (b *backend) pathVerdict() *framework.Path {
	return &framework.Path{
		Pattern:      verdictPrefix + framework.GenericNameRegex("host"),
		DisplayAttrs: &framework.DisplayAttributes{OperationPrefix: operationPrefix, OperationSuffix: "verdict"},
		Fields: map[string]*framework.FieldSchema{
			"host": {Type: framework.TypeString, Description: "Name of the host."},
		},
		Operations: map[logical.Operation]framework.OperationHandler{
			logical.ReadOperation: &framework.PathOperation{
				Callback: b.readVerdict, Summary: "Read the latest boot verdict of a host, by role.",
				ForwardPerformanceStandby: true,
				Responses: okResponses(map[string]*framework.FieldSchema{
					"last_refusal": {Type: framework.TypeMap, Description: "Why the last login attempt was refused, with the fields at, " +
						"rule and detail. Empty after a successful login and after a failover."},
					"roles": {Type: framework.TypeMap, Description: "The verdict for each role, with the fields at (when it was first " +
						"reached), tpm_id, accepted, findings (check, mode, rule, pcr, event, component), " +
						"would_refuse, state, state_id, firmware and until (when the matching entry expires). The fields moved (pcr, " +
						"component, text) and moved_at describe the most recent change in the boot measurements. For a host with a " +
						"signed boot policy, signed_boot has the signers and command lines, signed_boot_id identifies them, and " +
						"settings_to_accept has the lines for fleet.toml that would accept them. signed_boot_outdated is true if a record of " +
						"version 0 compares such a boot differently. If an accepted boot follows " +
						"a refusal, last_refused_boot has the fields at, findings and moved of the most recent refusal."},
				}),
			},
		},
		HelpSynopsis:    verdictSynopsis,
		HelpDescription: verdictDescription,
	}
}

func (b *backend) readVerdict(ctx context.Context, req *logical.Request, d *framework.FieldData) (*logical.Response, error) {
	name := d.Get("host").(string)
	h, err := load[host](ctx, req.Storage, hostPrefix+name)
	if err != nil {
		return nil, err
	}
	roles, err := describeVerdicts(ctx, req.Storage, name, h)
	if err != nil {
		return nil, err
	}
	lastRefusal := b.describeLastRefusal(h)
	if len(roles) == 0 && len(lastRefusal) == 0 {
		return nil, nil
	}
	return &logical.Response{Data: map[string]any{"roles": roles, "last_refusal": lastRefusal}}, nil
}

func describeVerdicts(ctx context.Context, s logical.Storage, name string, h *host) (map[string]any, error) {
	verdicts, err := loadVerdicts(ctx, s, name)
	if err != nil {
		return nil, err
	}
	roles := map[string]any{}
	for role, r := range verdicts {
		if roles[role], err = r.describe(h); err != nil {
			return nil, err
		}
	}
	return roles, nil
}

// describeLastRefusal returns response data that explains why the host's last login was rejected.
// The map is empty if that login succeeded or no refusal is known. h may be nil.
func (b *backend) describeLastRefusal(h *host) map[string]any {
	last, ok := b.stats.lastRefusals.Get(h.primaryTPMID())
	if !ok {
		return map[string]any{}
	}
	return map[string]any{
		"at": last.at.UTC().Format(time.RFC3339), "rule": string(last.rule), "detail": quoteDetail(last.detail),
	}
}

// describe returns the verdict as response data. The component names come from the host's event
// log, and package bootpolicy has already escaped them. h may be nil.
func (r *verdictRecord) describe(h *host) (map[string]any, error) {
	details := map[string]any{"state": r.State, "findings": r.Verdict.Findings}
	if r.Signed != nil {
		details["signed_boot"] = r.Signed.Escaped()
		details["signed_boot_id"] = r.Signed.ID()
		if h != nil && h.SignedBoot.IsEnforced() {
			details["settings_to_accept"] = h.SignedBoot.SettingsToAccept(r.Signed)
			details["signed_boot_outdated"] = r.hasOutdatedRecord(h.SignedBoot)
		}
	}
	if !r.MovedAt.IsZero() {
		details["moved"] = r.Moved
		details["moved_at"] = r.MovedAt.Format(time.RFC3339)
	}
	if r.LastRefused != nil {
		details["last_refused_boot"] = r.LastRefused
	}
	text, err := json.Marshal(details)
	if err != nil {
		return nil, fmt.Errorf("encode verdict: %w", err)
	}
	data := map[string]any{}
	if err := json.Unmarshal(text, &data); err != nil {
		return nil, fmt.Errorf("encode verdict: %w", err)
	}
	data["at"] = r.At.Format(time.RFC3339)
	data["accepted"] = r.Verdict.Accepted
	data["tpm_id"] = string(r.TPMID)
	data["would_refuse"] = r.Verdict.WouldRefuse
	data["state_id"] = r.StateID
	data["firmware"] = fmt.Sprintf("%016x", r.Firmware)
	if !r.Verdict.Until.IsZero() {
		data["until"] = r.Verdict.Until.Format(time.RFC3339)
	}
	return data, nil
}

const (
	verdictSynopsis    = "Read why the boot of a host was accepted or refused."
	verdictDescription = `
For each role, the verdict says whether the boot was accepted, and which checks in monitor mode
would have refused it. Its findings name each PCR, event and component that does not match a
baseline. To accept the boot state, pass its state_id to baseline/:name/promote.

A verdict is stored only when it differs from the previous one. Component names come from the
host and are not verified. Only their digests are compared.

last_refusal covers only logins in which the host has proven its TPM.
`
)
