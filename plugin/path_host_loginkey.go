// SPDX-License-Identifier: Apache-2.0

package plugin

import (
	"cmp"
	"context"

	"github.com/openbao/openbao/sdk/v2/framework"
	"github.com/openbao/openbao/sdk/v2/logical"

	"funlab.casa/omen/internal/shared/loginkey"
)

func (b *backend) pathHostLoginKey() *framework.Path {
	return &framework.Path{
		Pattern:      hostPrefix + framework.GenericNameRegex("name") + "/login-key",
		DisplayAttrs: &framework.DisplayAttributes{OperationPrefix: operationPrefix, OperationSuffix: "host-login-key"},
		Fields: map[string]*framework.FieldSchema{
			"name":       {Type: framework.TypeString, Description: "Name of the host. The host need not exist yet."},
			"public_key": {Type: framework.TypeString, Required: true, Description: "Public login key, ed25519-<64 hex digits>."},
		},
		Operations: map[logical.Operation]framework.OperationHandler{
			logical.ReadOperation: &framework.PathOperation{
				Callback: readLoginKey, Summary: "Read the login key of a host.", ForwardPerformanceStandby: true,
				Responses: okResponses(map[string]*framework.FieldSchema{
					"public_key": {Type: framework.TypeString, Description: "Public login key. Empty if the host needs none."},
					"turned_off": {Type: framework.TypeBool, Description: "Whether an operator has turned the key off."},
				}),
			},
			logical.UpdateOperation: newWriteOperation(b.writeLoginKey, "Require a login key, or replace it."),
			logical.DeleteOperation: newWriteOperation(b.deleteLoginKey, "Turn the login key off."),
		},
		HelpSynopsis:    loginKeySynopsis,
		HelpDescription: loginKeyDescription,
	}
}

func readLoginKey(ctx context.Context, req *logical.Request, d *framework.FieldData) (*logical.Response, error) {
	record, err := load[loginKeyRecord](ctx, req.Storage, loginKeyPrefix+d.Get("name").(string))
	if err != nil {
		return nil, err
	}
	key := cmp.Or(record, new(loginKeyRecord)).Public
	return &logical.Response{Data: map[string]any{"public_key": string(key), "turned_off": record != nil && key == ""}}, nil
}

func (b *backend) writeLoginKey(ctx context.Context, req *logical.Request, d *framework.FieldData) (*logical.Response, error) {
	key := loginkey.Public(d.Get("public_key").(string))
	if err := key.Check(); err != nil {
		return responseForWrite(userErrorf("public_key: %v", err))
	}
	return b.saveLoginKey(ctx, req.Storage, d.Get("name").(string), key)
}

// deleteLoginKey leaves an empty record, which keeps the next login from recording a key.
func (b *backend) deleteLoginKey(ctx context.Context, req *logical.Request, d *framework.FieldData) (*logical.Response, error) {
	return b.saveLoginKey(ctx, req.Storage, d.Get("name").(string), "")
}

func (b *backend) saveLoginKey(ctx context.Context, storage logical.Storage, name string, key loginkey.Public) (*logical.Response, error) {
	if err := validateHostName(name); err != nil {
		return responseForWrite(err)
	}
	b.recordsMu.Lock()
	defer b.recordsMu.Unlock()
	return responseForWrite(b.transact(ctx, storage, func(s logical.Storage) error {
		return b.setLoginKey(ctx, s, name, loginKeyRecord{Public: key})
	}))
}

const (
	loginKeySynopsis    = "Require that a host signs its logins with a key that only root can read."
	loginKeyDescription = `
By default, a host's first login records its login key. From then on, the host's logins under
every role must carry the key's signature. Write to this path to record the key before that
login, or to replace a lost key. "omen-agent identity --login-key" prints the value on the host.

A key that you record here follows a rename, stays when the TPM is replaced, and is deleted
with the host. The host need not exist yet.

A delete request turns the key off: the host needs none, and its logins record none. To undo
that, write to host/<name>/login-key/default.

A host's record shows the key in its field login_key. There, public_key holds a key that an
operator has asked for, and default_key any other key. Neither is set if the key is off. A default
key has from_login until an operator confirms it, and one_boot while a reboot may end it.

After a login without the key, that field has refused_at for a day, or for up to two days after a
restart. It has used_since once the key has signed again, and used_after_other_key if the refused
login had offered another key. A key that an operator has recorded after a refusal has awaits_login
until it signs a login.
`
)
