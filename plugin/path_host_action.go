// SPDX-License-Identifier: Apache-2.0

package plugin

import (
	"context"
	"strings"
	"time"

	"github.com/openbao/openbao/sdk/v2/framework"
	"github.com/openbao/openbao/sdk/v2/logical"
)

// stateByAction maps the last segment of the request path to the host's new state.
var stateByAction = map[string]hostState{"enable": hostActive, "disable": hostDisabled, "quarantine": hostQuarantined}

// stateChange records when, by whom and why a host's state last changed.
type stateChange struct {
	At     time.Time `json:"at"`
	By     string    `json:"by"` // a host name, or the display name of an operator's token
	Reason string    `json:"reason,omitempty"`
}

// changeState sets the host's state and records the change. If the host is already in that state,
// it keeps the earlier change, so that the original reason is not lost.
func (h *host) changeState(to hostState, c stateChange) {
	if h.State != to {
		h.State = to
		h.StateChange = stateChange{At: c.At, By: sanitizeASCII(c.By), Reason: sanitizeASCII(c.Reason)}
	}
}

// describe returns the change as response data, or an empty map if the state has never changed.
func (c stateChange) describe() map[string]any {
	if c.At.IsZero() {
		return map[string]any{}
	}
	return map[string]any{"at": c.At.Format(time.RFC3339), "by": c.By, "reason": c.Reason}
}

// maxReasonLength limits the By and Reason fields of a stateChange, in bytes.
const maxReasonLength = 256

// sanitizeASCII truncates text and replaces everything but printable ASCII with '?'. It never
// returns an error, because a malformed reason must not prevent a quarantine.
func sanitizeASCII(text string) string {
	return strings.Map(func(r rune) rune {
		if r < ' ' || r > '~' {
			return '?'
		}
		return r
	}, text[:min(len(text), maxReasonLength)])
}

func (b *backend) pathHostAction() *framework.Path {
	return &framework.Path{
		Pattern: hostPrefix + framework.GenericNameRegex("name") + "/(?P<act>enable|disable|quarantine|accept-reset)",
		DisplayAttrs: &framework.DisplayAttributes{
			OperationPrefix: operationPrefix, OperationVerb: "change", OperationSuffix: "host-state",
		},
		Fields: map[string]*framework.FieldSchema{
			"name": {Type: framework.TypeString, Description: "Name of the host."},
			"act":  {Type: framework.TypeString, Description: "Action: enable, disable, quarantine or accept-reset."},
		},
		Operations: map[logical.Operation]framework.OperationHandler{
			logical.UpdateOperation: newWriteOperation(b.applyHostAction, "Change the state of a host."),
		},
		HelpSynopsis:    hostActionSynopsis,
		HelpDescription: hostActionDescription,
	}
}

func (b *backend) applyHostAction(ctx context.Context, req *logical.Request, d *framework.FieldData) (*logical.Response, error) {
	name := d.Get("name").(string)
	action := d.Get("act").(string)
	b.recordsMu.Lock()
	defer b.recordsMu.Unlock()
	return responseForWrite(b.editHosts(ctx, req.Storage, func(tx *hostTx) error {
		h, err := load[host](ctx, tx, hostPrefix+name)
		if err != nil {
			return err
		}
		if h == nil {
			return userError("host does not exist")
		}
		if action == "accept-reset" {
			if err := acceptReset(ctx, tx, h); err != nil {
				return err
			}
			return endOneBootKey(ctx, tx, name)
		}
		if stateByAction[action] == hostActive {
			if err := resetFailedAttestation(ctx, tx, name, b.wallClock()); err != nil {
				return err
			}
		}
		if stateByAction[action] == hostActive && h.State != hostActive {
			// apt has not waited for answers, so the controller must wait for a new list.
			if err := deletePackageList(ctx, tx, name); err != nil {
				return err
			}
		}
		h.changeState(stateByAction[action], stateChange{At: b.wallClock().UTC(), By: req.DisplayName})
		return save(ctx, tx, hostPrefix+name, h)
	}))
}

// acceptReset clears the stored counters of the host's TPM. The TPM's own counters start over after
// TPM2_Clear or motherboard maintenance.
func acceptReset(ctx context.Context, tx *hostTx, h *host) error {
	if len(h.TPMIDs) == 0 {
		return nil
	}
	p, err := load[pinRecord](ctx, tx, pinPrefix+string(h.TPMIDs[0]))
	if err != nil || p == nil || len(p.AK) == 0 {
		return err // a read error, or no stored counters to clear
	}
	p.ResetCount = 0
	p.RestartCount = 0
	tx.lastSeenToDrop = append(tx.lastSeenToDrop, h.TPMIDs[0])
	return save(ctx, tx, pinPrefix+string(h.TPMIDs[0]), p)
}

func (b *backend) pathHostReplace() *framework.Path {
	fields := hostFields()
	for _, name := range []string{"roles", "pcr_digests", "allow_uncertified_ek"} {
		delete(fields, name)
	}
	return &framework.Path{
		Pattern: hostPrefix + framework.GenericNameRegex("name") + "/replace",
		DisplayAttrs: &framework.DisplayAttributes{
			OperationPrefix: operationPrefix, OperationVerb: "replace", OperationSuffix: "host-tpm",
		},
		Fields: fields,
		Operations: map[logical.Operation]framework.OperationHandler{
			logical.UpdateOperation: newWriteOperation(b.replaceHostTPM, "Replace the TPM of a host."),
		},
		HelpSynopsis:    replaceSynopsis,
		HelpDescription: replaceDescription,
	}
}

// replaceHostTPM assigns a new TPM to a host. The name, roles, state and signed boot policy are kept.
// The PCR digests, the pin and the verdicts of the old TPM are discarded, and AllowUncertifiedEK is cleared.
func (b *backend) replaceHostTPM(ctx context.Context, req *logical.Request, d *framework.FieldData) (*logical.Response, error) {
	name := d.Get("name").(string)
	b.recordsMu.Lock()
	defer b.recordsMu.Unlock()
	return responseForWrite(b.editHosts(ctx, req.Storage, func(tx *hostTx) error {
		prev, err := load[host](ctx, tx, hostPrefix+name)
		if err != nil {
			return err
		}
		if prev == nil {
			return userError("host does not exist")
		}
		h := *prev
		h.TPMIDs = nil
		h.EKCertificateSHA256 = ""
		h.EKIssuerSerial = ""
		h.PCRDigests = []string{}
		h.AllowUncertifiedEK = false
		if err := h.applyFields(d); err != nil {
			return err
		}
		if h.primaryTPMID() != "" && h.primaryTPMID() == prev.primaryTPMID() {
			return userErrorf("host %s already has the TPM %s: pass the ID of the new TPM", name, h.primaryTPMID())
		}
		return b.putHost(ctx, tx, name, prev, &h, "replaced")
	}))
}

const (
	hostActionSynopsis    = "Enable, disable or quarantine a host, or accept that its TPM was reset."
	hostActionDescription = `
Once a disable or quarantine request has returned, the host's logins are refused. A login
that is in progress at that moment may still get a token. The enable action reverts both
states, and clears the host's Keylime violation or failed attestation.

Existing tokens remain valid until they expire, and certificates until they expire or are
revoked. To block existing tokens as well, disable the host's identity entity in OpenBao.

The accept-reset action clears the stored reset and restart counters of the host's TPM. Use
it after TPM2_Clear or a motherboard repair. The TPM's counters start over then, so its logins
are refused as clone. The action also ends a login key that holds for only one boot.
`
	replaceSynopsis    = "Replace the TPM of a host."
	replaceDescription = `
The host keeps its name, roles and state. The previous TPM gets tombstones. The accepted PCR
digests, allow_uncertified_ek, the attestation key, the counters and the verdicts are removed.
A default login key ends, and the new TPM's first login records another. Any other login key stays.

The request fails if the host already logs in with this TPM ID. To clear only the counters,
use accept-reset.
`
)
