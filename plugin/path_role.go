// SPDX-License-Identifier: Apache-2.0

package plugin

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/openbao/openbao/sdk/v2/framework"
	"github.com/openbao/openbao/sdk/v2/helper/tokenutil"
	"github.com/openbao/openbao/sdk/v2/logical"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/attest/bootpolicy"
)

func (b *backend) pathRoleList() *framework.Path {
	return newListPath(rolePrefix, "roles", "List the roles.")
}

func (b *backend) pathRole() *framework.Path {
	return &framework.Path{
		Pattern:        rolePrefix + framework.GenericNameRegex("name"),
		DisplayAttrs:   &framework.DisplayAttributes{OperationPrefix: operationPrefix, OperationSuffix: "role"},
		Fields:         roleFields(),
		ExistenceCheck: existenceCheck(rolePrefix),
		Operations: map[logical.Operation]framework.OperationHandler{
			logical.ReadOperation: &framework.PathOperation{
				Callback: b.readRole, Summary: "Read a role.", Responses: okResponses(roleResponseFields()),
			},
			logical.CreateOperation: newWriteOperation(b.writeRole, "Create a role."),
			logical.UpdateOperation: newWriteOperation(b.writeRole, "Update a role."),
			logical.DeleteOperation: newWriteOperation(b.deleteRole, "Delete a role."),
		},
		HelpSynopsis:    roleSynopsis,
		HelpDescription: roleDescription,
	}
}

func roleFields() map[string]*framework.FieldSchema {
	fields := map[string]*framework.FieldSchema{
		"name": {Type: framework.TypeLowerCaseString, Description: "Name of the role, in lower case, at most 128 bytes."},
		"pcr_bank": {
			Type: framework.TypeString, Default: "sha256",
			Description: "PCR bank to quote: sha256 or sha384.",
		},
		"pcrs": {
			Type:        framework.TypeCommaIntSlice,
			Description: "PCRs to quote, 0 to 23. Required. OpenBao returns a warning for PCRs that can be reset after boot: 16 and 21 to 23.",
		},
		"host_policy": {
			Type: framework.TypeBool, Default: true,
			Description: "Add the policy omen-host-<host> to the token, in addition to the role's own policies.",
		},
		"always_activate": {
			Type: framework.TypeBool, Default: false,
			Description: "Verify the endorsement key at every login, not only at the first.",
		},
		"way_in": {
			Type:          framework.TypeString,
			AllowedValues: []any{string(methodAllowList), string(methodTicket), string(methodPending)},
			Description:   "How an unknown TPM becomes a host: allow-list (an operator creates the host), ticket or pending. Required.",
		},
		"ek_classes": {
			Type:        framework.TypeCommaStringSlice,
			Default:     []string{string(attest.ClassHardware), string(attest.ClassFirmware)},
			Description: "Accepted classes of endorsement keys: hardware, firmware, virtual, uncertified. OpenBao returns a warning for the last two.",
		},
		"ek_key_types": {
			Type: framework.TypeCommaStringSlice,
			Description: "Accepted types of endorsement keys: rsa2048, p256, p384. If empty, all are accepted. Other types " +
				"are refused as ek-certificate, even if a host record lists them. A machine has one TPM ID for each " +
				"endorsement key, so allowing one type in all roles gives each machine exactly one.",
		},
		"require_resident": {
			Type: framework.TypeBool, Default: false,
			Description: "Require that a login attests at least one key, and that all of its keys are proven to be in the TPM. Other logins are refused as key.",
		},
		"renew_after": {
			Type:        framework.TypeDurationSecond,
			Description: "How long after a login hosts should renew. Hosts renew at most ten times in a certificate's lifetime. With 0, hosts decide for themselves.",
		},
		"baselines": {
			Type: framework.TypeCommaStringSlice,
			Description: "Baselines with the accepted boot states, at most 32. A boot must match one of them. Has no effect " +
				"unless a check is enabled.",
		},
	}
	for check, name := range bootCheckFields {
		fields[name] = &framework.FieldSchema{
			Type: framework.TypeString, Default: string(bootpolicy.Off),
			AllowedValues: []any{string(bootpolicy.Off), string(bootpolicy.Monitor), string(bootpolicy.Enforce)},
			Description:   checkDescriptions[check] + ". One of off, monitor (only count what would be refused) and enforce.",
		}
	}
	tokenutil.AddTokenFields(fields)
	for name, description := range tokenFieldDescriptions {
		fields[name].Description = description
	}
	return fields
}

// checkDescriptions holds the help text for each boot check.
var checkDescriptions = map[bootpolicy.Check]string{
	bootpolicy.PCRValues:      "Check that a baseline contains the quoted PCR digest",
	bootpolicy.SecureBoot:     "Check that the event log proves Secure Boot was enabled (needs no baseline)",
	bootpolicy.SecureBootKeys: "Check that a baseline contains the Secure Boot variables PK, KEK, db and dbx",
	bootpolicy.BootComponents: "Check that a baseline contains each boot loader and kernel in the event log",
}

// tokenFieldDescriptions overrides the descriptions of OpenBao's standard token fields with their
// meaning in this auth method.
var tokenFieldDescriptions = map[string]string{ //nolint:gosec // field names, not credentials
	"token_ttl":               "Lifetime of the token, at most 15m. Default: 2m.",
	"token_max_ttl":           "Maximum lifetime of the token, at most 15m.",
	"token_explicit_max_ttl":  "Maximum lifetime of the token, at most 15m.",
	"token_policies":          "Policies of the token. The root policy is not allowed.",
	"token_no_default_policy": "Do not add the default policy to the token.",
	"token_bound_cidrs":       "Addresses that may log in and use the token.",
	"token_strictly_bind_ip":  "Only accept the token from the address that logged in.",
	"token_type":              "Set to service for service tokens. Any other value, including default-service, gives batch tokens.",
	"token_num_uses":          "How many times the token can be used. Requires token_type=service.",
	"token_period":            "Must be 0: tokens cannot be renewed.",
}

func roleResponseFields() map[string]*framework.FieldSchema {
	fields := roleFields()
	delete(fields, "name")
	return withChangeTimeField(fields)
}

// existenceCheck returns the existence check for a path whose records are stored under prefix.
func existenceCheck(prefix string) framework.ExistenceFunc {
	return func(ctx context.Context, req *logical.Request, d *framework.FieldData) (bool, error) {
		entry, err := req.Storage.Get(ctx, prefix+d.Get("name").(string))
		return entry != nil, err
	}
}

func (b *backend) readRole(ctx context.Context, req *logical.Request, d *framework.FieldData) (*logical.Response, error) {
	r, err := load[role](ctx, req.Storage, rolePrefix+d.Get("name").(string))
	if err != nil || r == nil {
		return nil, err
	}
	data := map[string]any{
		"pcr_bank":         r.PCRBank,
		"pcrs":             r.PCRs,
		"host_policy":      r.HostPolicy,
		"always_activate":  r.AlwaysActivate,
		"way_in":           string(r.WayIn),
		"ek_classes":       r.EKClasses,
		"ek_key_types":     append([]ekKeyType{}, r.EKKeyTypes...),
		"require_resident": r.RequireResident,
		"renew_after":      int64(r.RenewAfter.Seconds()),
		"baselines":        r.Baselines,
		"changed":          formatTime(r.Changed),
	}
	for check, name := range bootCheckFields {
		data[name] = string(r.mode(check))
	}
	r.PopulateTokenData(data)
	return &logical.Response{Data: data}, nil
}

func (b *backend) writeRole(ctx context.Context, req *logical.Request, d *framework.FieldData) (*logical.Response, error) {
	b.recordsMu.Lock()
	defer b.recordsMu.Unlock()
	name := d.Get("name").(string)
	if len(name) > maxRoleNameLength {
		return logical.ErrorResponse("role name is too long: at most %d bytes", maxRoleNameLength), nil
	}
	var r *role
	var missing []string
	var previous attest.Selection
	resp, err := responseForWrite(b.transact(ctx, req.Storage, func(s logical.Storage) (err error) {
		if r, err = load[role](ctx, s, rolePrefix+name); err != nil {
			return err
		}
		if r == nil {
			r = newRole()
		}
		previous = r.selection()
		if err := r.applyFields(req, d); err != nil {
			return userError(err.Error())
		}
		r.rememberSelection(previous)
		for _, name := range r.Baselines {
			entry, err := s.Get(ctx, baselinePrefix+name)
			if err != nil {
				return err
			}
			if entry == nil {
				missing = append(missing, name)
			}
		}
		r.Changed = b.changeTime(r, r.storedHash, r.Changed)
		return save(ctx, s, rolePrefix+name, r)
	}))
	if err == nil && !resp.IsError() {
		addRoleWarnings(resp, r)
		addPinWarning(ctx, req.Storage, resp, name, r, previous)
		if len(missing) > 0 {
			resp.AddWarning("unknown baselines: " + strings.Join(missing, ", ") + ". They accept nothing until they are created")
		}
	}
	return resp, err
}

// addRoleWarnings warns about role settings that the operator may not have intended. PCRs 16 and 21
// to 23 can be reset after boot (TCG PC Client Platform TPM Profile, "PCR Attributes").
func addRoleWarnings(resp *logical.Response, r *role) {
	for _, pcr := range r.PCRs {
		if pcr == 16 || pcr >= 21 {
			resp.AddWarning(fmt.Sprintf("PCR %d can be reset after boot: it proves nothing about how a machine booted", pcr))
		}
	}
	for check, pcr := range map[bootpolicy.Check]int{
		bootpolicy.SecureBoot: 7, bootpolicy.SecureBootKeys: 7, bootpolicy.BootComponents: 4,
	} {
		if r.mode(check) != bootpolicy.Off && !slices.Contains(r.PCRs, pcr) {
			resp.AddWarning(fmt.Sprintf("%s needs PCR %d, which is not in pcrs: every host would be refused", bootCheckFields[check], pcr))
		}
	}
	if slices.Contains(r.EKClasses, attest.ClassVirtual) {
		resp.AddWarning("ek_classes=virtual: anyone who controls the hypervisor or emulator can impersonate any of its TPMs")
	}
	if slices.Contains(r.EKClasses, attest.ClassUncertified) {
		resp.AddWarning("ek_classes=uncertified: no vendor certifies that such a key is in a TPM")
	}
}

func (b *backend) deleteRole(ctx context.Context, req *logical.Request, d *framework.FieldData) (*logical.Response, error) {
	b.recordsMu.Lock()
	defer b.recordsMu.Unlock()
	return nil, b.transact(ctx, req.Storage, func(s logical.Storage) error {
		return s.Delete(ctx, rolePrefix+d.Get("name").(string))
	})
}

const (
	roleSynopsis    = "Manage roles, which define what a login must prove and which token it returns."
	roleDescription = `
A host names a role when it logs in. The role must be listed in its host record.

The host quotes the PCRs of the role, and those that its signed boot policy needs.
The checks pcr_values, secure_boot,
secure_boot_keys and boot_components then decide whether its boot is accepted. If all are
off, the boot is checked only for hosts with pcr_digests or a signed boot policy, and
OpenBao returns a warning.

If the role changes during a login, the login is refused as state and the host tries again.
Deleting a role does not remove it from host records, so a new role with the same name applies
to those hosts. Fields that a write omits keep their value.
`
)
