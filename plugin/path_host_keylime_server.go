// SPDX-License-Identifier: Apache-2.0

package plugin

import (
	"context"

	"github.com/openbao/openbao/sdk/v2/framework"
	"github.com/openbao/openbao/sdk/v2/logical"

	"funlab.casa/omen/internal/shared/keylimestate"
)

func (b *backend) pathHostKeylimeServer() *framework.Path {
	return &framework.Path{
		Pattern:      hostPrefix + framework.GenericNameRegex("name") + "/keylime-server",
		DisplayAttrs: &framework.DisplayAttributes{OperationPrefix: operationPrefix, OperationSuffix: "host-keylime-server"},
		Fields: map[string]*framework.FieldSchema{
			"name":   {Type: framework.TypeString, Description: "Name of the host."},
			"server": {Type: framework.TypeBool, Default: false, Description: "Whether the host runs Keylime's verifier or registrar."},
		},
		Operations: map[logical.Operation]framework.OperationHandler{
			logical.UpdateOperation: newWriteOperation(b.writeKeylimeServer, "Set whether the host is exempt from automatic quarantine."),
		},
		HelpSynopsis:    hostKeylimeServerSynopsis,
		HelpDescription: hostKeylimeServerDescription,
	}
}

func (b *backend) writeKeylimeServer(ctx context.Context, req *logical.Request, d *framework.FieldData) (*logical.Response, error) {
	return b.changeKeylimeSettings(ctx, req.Storage, d.Get("name").(string), func(record *keylimestate.Record) { record.Server = d.Get("server").(bool) })
}

const (
	hostKeylimeServerSynopsis    = "Mark a host that runs Keylime's verifier or registrar."
	hostKeylimeServerDescription = `
No other host can quarantine a marked host, because all attestation would end when its
certificates expire. Operators can still quarantine it. "omen apply" maintains the mark.
`
)
