// SPDX-License-Identifier: Apache-2.0

package plugin

import (
	"context"
	"slices"
	"time"

	"github.com/openbao/openbao/sdk/v2/framework"
	"github.com/openbao/openbao/sdk/v2/logical"

	"funlab.casa/omen/internal/shared/keylimestate"
)

// maxRequirementLimit is the longest time that a requirement may allow without attestation.
const maxRequirementLimit = 365 * 24 * time.Hour

func (b *backend) pathHostRequirement() *framework.Path {
	return &framework.Path{
		Pattern:      hostPrefix + framework.GenericNameRegex("name") + "/require-attestation",
		DisplayAttrs: &framework.DisplayAttributes{OperationPrefix: operationPrefix, OperationSuffix: "host-attestation-requirement"},
		Fields: map[string]*framework.FieldSchema{
			"name":  {Type: framework.TypeString, Description: "Name of the host."},
			"limit": {Type: framework.TypeDurationSecond, Required: true, Description: "How long the host may be unattested before it is restricted, at most a year."},
			"role":  {Type: framework.TypeString, Required: true, Description: "The only role that the host may log in with while it is restricted. It must be one of the host's roles."},
		},
		Operations: map[logical.Operation]framework.OperationHandler{
			logical.UpdateOperation: newWriteOperation(b.writeRequirement, "Restrict the host if Keylime stops attesting it."),
			logical.DeleteOperation: newWriteOperation(b.deleteRequirement, "Stop requiring attestation, and lift any restriction."),
		},
		HelpSynopsis:    hostRequirementSynopsis,
		HelpDescription: hostRequirementDescription,
	}
}

func (b *backend) writeRequirement(ctx context.Context, req *logical.Request, d *framework.FieldData) (*logical.Response, error) {
	name := d.Get("name").(string)
	wanted := keylimestate.Requirement{Limit: int64(d.Get("limit").(int)), Role: d.Get("role").(string)}
	if wanted.Limit <= 0 || wanted.Limit > int64(maxRequirementLimit/time.Second) {
		return responseForWrite(userError("limit must be between one second and a year"))
	}
	return b.changeHost(ctx, req.Storage, name, func(s logical.Storage, h *host) error {
		if !slices.Contains(h.Roles, wanted.Role) {
			return userError("role is not one of the host's roles")
		}
		record, err := load[keylimestate.Record](ctx, s, keylimeHostPrefix+name)
		if err != nil {
			return err
		}
		if record == nil || record.Settings == nil {
			return userErrorf("Omen does not add the host to Keylime: write host/%s/keylime first", name)
		}
		if h.RequireAttestation == nil {
			h.RequireAttestation = new(attestationRequirement)
		}
		h.RequireAttestation.Requirement = wanted
		return startAttestationClock(ctx, s, b.wallClock())
	})
}

func (b *backend) deleteRequirement(ctx context.Context, req *logical.Request, d *framework.FieldData) (*logical.Response, error) {
	return b.changeHost(ctx, req.Storage, d.Get("name").(string), func(_ logical.Storage, h *host) error {
		h.RequireAttestation = nil
		return nil
	})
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
	hostRequirementSynopsis    = "Require that Keylime attests a host."
	hostRequirementDescription = `
"omen apply" writes to this path for each host that has require_attestation in the fleet file.
If the host is unattested for longer than the limit, its logins get the policy omen-unattested
instead of the policies of the role and the host. Logins with other roles are refused.

Only time in which polls of Keylime succeed counts. A new limit applies to the time that has
already passed. Deleting the host's Keylime settings also deletes the requirement. To see the
requirement, read the path keylime.
`
)
