// SPDX-License-Identifier: Apache-2.0

package plugin

import (
	"context"
	"strings"

	"github.com/openbao/openbao/sdk/v2/framework"
	"github.com/openbao/openbao/sdk/v2/logical"

	"funlab.casa/omen/internal/signedboot"
)

func (b *backend) pathHostSignedBoot() *framework.Path {
	fields := signedBootSettingFields()
	fields["name"] = &framework.FieldSchema{Type: framework.TypeString, Description: "Name of the host."}
	fields["accept"] = &framework.FieldSchema{
		Type: framework.TypeString, Description: "The signed_boot_id from the host's verdict. Records the signers and command lines of that boot, and enforces the policy.",
	}
	responseFields := signedBootSettingFields()
	responseFields["enforced"] = &framework.FieldSchema{Type: framework.TypeBool, Description: "Whether a boot was accepted, so that the policy refuses other boots."}
	responseFields["recorded"] = &framework.FieldSchema{
		Type: framework.TypeMap, Description: "The facts of the accepted boots, with the fields signers, command_lines, other_steps, without_command_line and version.",
	}
	return &framework.Path{
		Pattern:      hostPrefix + framework.GenericNameRegex("name") + "/signed-boot",
		DisplayAttrs: &framework.DisplayAttributes{OperationPrefix: operationPrefix, OperationSuffix: "host-signed-boot"},
		Fields:       fields,
		Operations: map[logical.Operation]framework.OperationHandler{
			logical.ReadOperation: &framework.PathOperation{
				Callback: b.readSignedBoot, Summary: "Read the signed boot policy of a host.", Responses: okResponses(responseFields),
			},
			logical.UpdateOperation: newWriteOperation(b.writeSignedBoot, "Create or change the signed boot policy of a host."),
			logical.DeleteOperation: newWriteOperation(b.deleteSignedBoot, "Delete the signed boot policy of a host."),
		},
		HelpSynopsis:    signedBootSynopsis,
		HelpDescription: signedBootDescription,
	}
}

func signedBootSettingFields() map[string]*framework.FieldSchema {
	return map[string]*framework.FieldSchema{
		"signers": {Type: framework.TypeCommaStringSlice, Description: "Further signers to accept, each sha256-<64 hex digits> of a DER certificate; at most 64."},
		"options": {Type: framework.TypeStringSlice, Description: "Kernel options that may change, as a list or separated by spaces; at most 64. An asterisk matches any ASCII text without spaces and quotes."},
	}
}

// describeSignedBoot returns the fields of a [signedboot.Status], or an empty map if policy is nil.
func describeSignedBoot(policy *signedboot.Policy) map[string]any {
	if policy == nil {
		return map[string]any{}
	}
	return map[string]any{"enforced": policy.IsEnforced(), "signers": nonNilCopy(policy.Signers), "options": nonNilCopy(policy.Options)}
}

func (b *backend) readSignedBoot(ctx context.Context, req *logical.Request, d *framework.FieldData) (*logical.Response, error) {
	h, err := load[host](ctx, req.Storage, hostPrefix+d.Get("name").(string))
	if err != nil || h == nil || h.SignedBoot == nil {
		return nil, err
	}
	data := describeSignedBoot(h.SignedBoot)
	if data["recorded"], err = toResponseData(h.SignedBoot.Recorded.Escaped()); err != nil {
		return nil, err
	}
	return &logical.Response{Data: data}, nil
}

func (b *backend) writeSignedBoot(ctx context.Context, req *logical.Request, d *framework.FieldData) (*logical.Response, error) {
	name := d.Get("name").(string)
	return b.changeSignedBoot(ctx, req.Storage, name, func(s logical.Storage, h *host) error {
		if h.SignedBoot == nil {
			h.SignedBoot = new(signedboot.Policy)
		}
		if v, ok := d.GetOk("signers"); ok {
			h.SignedBoot.Signers = v.([]string)
		}
		if v, ok := d.GetOk("options"); ok {
			h.SignedBoot.Options = strings.Fields(strings.Join(v.([]string), " "))
		}
		if err := h.SignedBoot.Check(); err != nil {
			return userError(err.Error())
		}
		if id, ok := d.GetOk("accept"); ok {
			return acceptSignedBoot(ctx, s, name, h, id.(string))
		}
		return nil
	})
}

// acceptSignedBoot records the facts with the given ID from one of the host's verdicts. The request
// has only the ID, which keeps command lines out of the operator's arguments and shell history.
func acceptSignedBoot(ctx context.Context, s logical.Storage, name string, h *host, id string) error {
	verdicts, err := loadVerdicts(ctx, s, name)
	if err != nil {
		return err
	}
	for _, v := range verdicts {
		if v.Signed == nil || v.Signed.ID() != id || v.TPMID != h.primaryTPMID() {
			continue
		}
		if err := h.SignedBoot.Accept(v.Signed); err != nil {
			return userErrorf("the boot of %s cannot be accepted: %v", name, err)
		}
		return nil
	}
	return userError("no verdict of the host has this signed_boot_id, so it may have booted again: read the verdict again")
}

func (b *backend) deleteSignedBoot(ctx context.Context, req *logical.Request, d *framework.FieldData) (*logical.Response, error) {
	return b.changeSignedBoot(ctx, req.Storage, d.Get("name").(string), func(_ logical.Storage, h *host) error {
		h.SignedBoot = nil
		return nil
	})
}

// changeSignedBoot is like changeHost, but also validates the record, because a policy needs tpm_ids.
func (b *backend) changeSignedBoot(ctx context.Context, s logical.Storage, name string, change func(logical.Storage, *host) error) (*logical.Response, error) {
	return b.changeHost(ctx, s, name, func(s logical.Storage, h *host) error {
		if err := change(s, h); err != nil {
			return err
		}
		return h.validate()
	})
}

const (
	signedBootSynopsis    = "Pin who signs the boot of a host, and its kernel options."
	signedBootDescription = `
A new policy refuses nothing. It makes the host also quote PCRs 7, 8 and 12, so that its
next verdict has the signers and the kernel command line. Pass that verdict's signed_boot_id
as accept to enforce the policy.

An enforced policy applies under every role, in addition to the role's checks and the host's
pcr_digests. It requires Secure Boot, shim's validation, accepted signers and an accepted
command line. It keeps the last 32 signers and command lines that you have accepted.

Fields that a write omits keep their value. "omen apply" maintains the policy for
boot = "signed".
`
)
