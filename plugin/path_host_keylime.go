// SPDX-License-Identifier: Apache-2.0

package plugin

import (
	"context"

	"github.com/openbao/openbao/sdk/v2/framework"
	"github.com/openbao/openbao/sdk/v2/logical"

	"funlab.casa/omen/internal/shared/keylimestate"
)

func (b *backend) pathHostKeylime() *framework.Path {
	return &framework.Path{
		Pattern:      hostPrefix + framework.GenericNameRegex("name") + "/keylime",
		DisplayAttrs: &framework.DisplayAttributes{OperationPrefix: operationPrefix, OperationSuffix: "host-keylime"},
		Fields: map[string]*framework.FieldSchema{
			"name":    {Type: framework.TypeString, Description: "Name of the host."},
			"policy":  {Type: framework.TypeString, Description: "Name of a runtime policy in the verifier. If empty, the verifier checks only TPM quotes."},
			"address": {Type: framework.TypeString, Description: "Name or IP address at which the verifier reaches the Keylime agent. Leave it empty for a push agent."},
			"programs": {
				Type: framework.TypeBool, Default: false,
				Description: "Build a runtime policy for this host from its package list. The field policy then names the additions to it, by default omen-local. Needs address.",
			},
			"reset": {
				Type: framework.TypeBool, Default: false,
				Description: "Add the Keylime agent even if it has failed attestation or has a new attestation key. That clears an earlier violation, but no later one.",
			},
			"replace_policy": {Type: framework.TypeBool, Default: false, Description: "Replace a runtime policy that was assigned to the Keylime agent by hand."},
		},
		Operations: map[logical.Operation]framework.OperationHandler{
			logical.UpdateOperation: newWriteOperation(b.writeKeylimeSettings, "Request that the host's Keylime agent be added to the verifier."),
			logical.DeleteOperation: newWriteOperation(b.deleteKeylimeSettings, "Stop managing the host's Keylime agent."),
		},
		HelpSynopsis:    hostKeylimeSynopsis,
		HelpDescription: hostKeylimeDescription,
	}
}

func (b *backend) writeKeylimeSettings(ctx context.Context, req *logical.Request, d *framework.FieldData) (*logical.Response, error) {
	settings := &keylimestate.Settings{
		Policy:        d.Get("policy").(string),
		Address:       d.Get("address").(string),
		Programs:      d.Get("programs").(bool),
		Reset:         d.Get("reset").(bool),
		ReplacePolicy: d.Get("replace_policy").(bool),
	}
	if err := settings.Check(); err != nil {
		return responseForWrite(userError(err.Error()))
	}
	if settings.Programs && settings.IsPushMode() {
		return responseForWrite(userError("programs needs address, because a push agent's IMA log cannot be checked before it gets a policy"))
	}
	if settings.Programs && keylimestate.IsHostPolicy(settings.Policy) {
		return responseForWrite(userErrorf("policy cannot be a host's own policy, because omen-agent replaces it"))
	}
	name := d.Get("name").(string)
	return b.changeHost(ctx, req.Storage, name, func(s logical.Storage, h *host) error {
		if settings.Programs {
			h.AttestsPrograms = true
		} else if err := h.endPrograms(ctx, s, name); err != nil {
			return err
		}
		return editKeylimeRecord(ctx, s, name, func(record *keylimestate.Record) {
			settings.Revision = nextKeylimeRevision(record, b.wallClock())
			record.Settings = settings
		})
	})
}

// deleteKeylimeSettings also deletes the requirement, because nothing would add the host to the
// verifier again.
func (b *backend) deleteKeylimeSettings(ctx context.Context, req *logical.Request, d *framework.FieldData) (*logical.Response, error) {
	name := d.Get("name").(string)
	return b.changeHost(ctx, req.Storage, name, func(s logical.Storage, h *host) error {
		h.RequireAttestation = nil
		if err := h.endPrograms(ctx, s, name); err != nil {
			return err
		}
		return editKeylimeRecord(ctx, s, name, func(record *keylimestate.Record) { record.Settings = nil })
	})
}

func (b *backend) changeKeylimeSettings(ctx context.Context, storage logical.Storage, name string, change func(*keylimestate.Record)) (*logical.Response, error) {
	return b.changeHost(ctx, storage, name, func(s logical.Storage, _ *host) error { return editKeylimeRecord(ctx, s, name, change) })
}

// changeHost calls change in a transaction, and then stores the host's record. change must not
// modify the fields that have an index.
func (b *backend) changeHost(ctx context.Context, storage logical.Storage, name string, change func(logical.Storage, *host) error) (*logical.Response, error) {
	b.recordsMu.Lock()
	defer b.recordsMu.Unlock()
	return responseForWrite(b.transact(ctx, storage, func(s logical.Storage) error {
		h, err := load[host](ctx, s, hostPrefix+name)
		if err != nil {
			return err
		}
		if h == nil {
			return userError("host does not exist")
		}
		if err := change(s, h); err != nil {
			return err
		}
		return save(ctx, s, hostPrefix+name, h)
	}))
}

const (
	hostKeylimeSynopsis    = "Configure Keylime attestation for a host."
	hostKeylimeDescription = `
"omen apply" writes to this path for each host that has attest in the fleet file. After each
write, omen-agent on the tenant's host adds the host's Keylime agent to the verifier once.

Deleting the settings leaves the Keylime agent in the verifier. To see the settings, read the
path keylime.
`
)
