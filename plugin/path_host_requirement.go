// SPDX-License-Identifier: Apache-2.0

package plugin

import (
	"context"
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
			"name":  {Type: framework.TypeString, Description: "Name of the host. The host need not exist yet."},
			"limit": {Type: framework.TypeDurationSecond, Required: true, Description: "How long the host may be unattested before it is restricted, at most a year."},
			"role":  {Type: framework.TypeString, Required: true, Description: "The only role that the host may log in with while it is restricted."},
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
	if err := validateHostName(name); err != nil {
		return responseForWrite(err)
	}
	b.recordsMu.Lock()
	defer b.recordsMu.Unlock()
	return responseForWrite(b.transact(ctx, req.Storage, func(s logical.Storage) error {
		missing, err := missingRoles(ctx, s, []string{wanted.Role})
		if err != nil {
			return err
		}
		if len(missing) > 0 {
			return userError("role does not exist")
		}
		if err := startAttestationClock(ctx, s, b.wallClock()); err != nil {
			return err
		}
		return saveRequirement(ctx, s, name, wanted)
	}))
}

func (b *backend) deleteRequirement(ctx context.Context, req *logical.Request, d *framework.FieldData) (*logical.Response, error) {
	b.recordsMu.Lock()
	defer b.recordsMu.Unlock()
	return responseForWrite(b.transact(ctx, req.Storage, func(s logical.Storage) error { return removeRequirement(ctx, s, d.Get("name").(string)) }))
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

A requirement for a name that has no host yet applies to the host that is enrolled under it.

If the fleet file lists the host without require_attestation, "omen apply" can delete a
requirement that you have written here. If Omen manages the host's Keylime agent, that normally needs
the option --prune. Otherwise a plain "omen apply" deletes the requirement, and "omen import" leaves
it out of the file. The plan always shows the deletion.
`
)
