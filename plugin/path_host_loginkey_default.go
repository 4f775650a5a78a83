// SPDX-License-Identifier: Apache-2.0

package plugin

import (
	"context"
	"math"

	"github.com/openbao/openbao/sdk/v2/framework"
	"github.com/openbao/openbao/sdk/v2/logical"

	"funlab.casa/omen/internal/shared/loginkey"
)

func (b *backend) pathHostDefaultLoginKey() *framework.Path {
	return &framework.Path{
		Pattern:      hostPrefix + framework.GenericNameRegex("name") + "/login-key/default",
		DisplayAttrs: &framework.DisplayAttributes{OperationPrefix: operationPrefix, OperationSuffix: "host-default-login-key"},
		Fields: map[string]*framework.FieldSchema{
			"name":        {Type: framework.TypeString, Description: "Name of the host. The host need not exist yet."},
			"public_key":  {Type: framework.TypeString, Description: "Public login key that root on the host holds, ed25519-<64 hex digits>."},
			"reset_count": {Type: framework.TypeInt64, Description: "Current reset count of the TPM, if a reboot may delete that key."},
		},
		Operations: map[logical.Operation]framework.OperationHandler{
			logical.UpdateOperation: newWriteOperation(b.writeDefaultLoginKey, "Turn the default login key on again, or replace it."),
		},
		HelpSynopsis:    defaultLoginKeySynopsis,
		HelpDescription: defaultLoginKeyDescription,
	}
}

func (b *backend) writeDefaultLoginKey(ctx context.Context, req *logical.Request, d *framework.FieldData) (*logical.Response, error) {
	name := d.Get("name").(string)
	if err := validateHostName(name); err != nil {
		return responseForWrite(err)
	}
	record, err := parseDefaultLoginKey(d)
	if err != nil {
		return responseForWrite(err)
	}
	b.recordsMu.Lock()
	defer b.recordsMu.Unlock()
	return responseForWrite(b.transact(ctx, req.Storage, func(s logical.Storage) error {
		if record == nil {
			return deleteLoginKeyIf(ctx, s, name, func(r *loginKeyRecord) bool { return r.Public == "" })
		}
		return b.setLoginKey(ctx, s, name, *record)
	}))
}

// parseDefaultLoginKey returns nil if the request has no key.
func parseDefaultLoginKey(d *framework.FieldData) (*loginKeyRecord, error) {
	key, hasKey := d.GetOk("public_key")
	count, hasCount := d.GetOk("reset_count")
	if !hasKey && !hasCount {
		return nil, nil
	}
	text, _ := key.(string)
	record := &loginKeyRecord{Public: loginkey.Public(text), Origin: originConfirmed}
	if err := record.Public.Check(); err != nil {
		return nil, userErrorf("public_key: %v", err)
	}
	if !hasCount {
		return record, nil
	}
	resetCount := count.(int64)
	if resetCount < 0 || resetCount > math.MaxUint32 {
		return nil, userErrorf("reset_count must be between 0 and %d", uint32(math.MaxUint32))
	}
	record.OnlyInBoot = new(uint32(resetCount))
	return record, nil
}

const (
	defaultLoginKeySynopsis    = "Put a host's login key under the default rules."
	defaultLoginKeyDescription = `
Without fields, the request turns a login key that is off on again. The host's next login then
records a key. A recorded key stays.

With public_key, the request replaces the recorded key, or confirms it. The key then counts as
a default key, like one from a first login, and ends when the TPM is replaced. For a diskless
host, add reset_count, and the key holds for that boot until it has survived a reboot.
"omen-agent identity --login-key --output json" prints both values.
`
)
