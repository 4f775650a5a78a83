// SPDX-License-Identifier: Apache-2.0

package plugin

import (
	"cmp"
	"context"
	"slices"
	"strings"
	"time"

	"github.com/openbao/openbao/sdk/v2/framework"
	"github.com/openbao/openbao/sdk/v2/logical"

	"funlab.casa/omen/attest/bootpolicy"
)

// maxEntryTTL is the longest TTL of a baseline entry. An entry without a TTL never expires.
const maxEntryTTL = 10 * 365 * 24 * time.Hour

func (b *backend) pathBaselineList() *framework.Path {
	return newListPath(baselinePrefix, "baselines", "List the baselines.")
}

func (b *backend) pathBaseline() *framework.Path {
	return &framework.Path{
		Pattern:        baselinePrefix + framework.GenericNameRegex("name"),
		DisplayAttrs:   &framework.DisplayAttributes{OperationPrefix: operationPrefix, OperationSuffix: "baseline"},
		Fields:         baselineFields(),
		ExistenceCheck: existenceCheck(baselinePrefix),
		Operations: map[logical.Operation]framework.OperationHandler{
			logical.ReadOperation: &framework.PathOperation{
				Callback: b.readBaseline, Summary: "Read a baseline.", Responses: okResponses(baselineResponseFields()),
			},
			logical.CreateOperation: newWriteOperation(b.writeBaseline, "Create a baseline."),
			logical.UpdateOperation: newWriteOperation(b.writeBaseline, "Change a baseline."),
			logical.DeleteOperation: newWriteOperation(b.deleteBaseline, "Delete a baseline."),
		},
		HelpSynopsis:    baselineSynopsis,
		HelpDescription: baselineDescription,
	}
}

// secureBootKeyFields maps each Secure Boot variable to the API field that lists its accepted
// digests.
var secureBootKeyFields = map[string]string{"PK": "pk", "KEK": "kek", "db": "db", "dbx": "dbx"}

func baselineFields() map[string]*framework.FieldSchema {
	digestListField := func(kind string) *framework.FieldSchema {
		return &framework.FieldSchema{Type: framework.TypeCommaStringSlice, Description: "Accepted " + kind + " in hex, at most 512, in addition to " +
			"those of the entries."}
	}
	fields := map[string]*framework.FieldSchema{
		"name":        {Type: framework.TypeLowerCaseString, Description: "Name of the baseline, in lower case, at most 128 bytes."},
		"pcr_digests": digestListField("SHA-256 digests over the role's PCRs"),
		"components":  digestListField("digests of boot loaders and kernels (in the role's PCR bank)"),
		"remove":      {Type: framework.TypeCommaStringSlice, Description: "The state_id of each entry to remove."},
	}
	for variable, name := range secureBootKeyFields {
		fields[name] = digestListField("SHA-256 digests of the Secure Boot variable " + variable)
	}
	return fields
}

func baselineResponseFields() map[string]*framework.FieldSchema {
	fields := baselineFields()
	delete(fields, "name")
	delete(fields, "remove")
	fields["entries"] = &framework.FieldSchema{
		Type: framework.TypeSlice, Description: "Accepted boot states. Each has a state_id, the source host, a creation time, an expiry time " +
			"(absent if the entry never expires), and the state itself with PCR values, Secure Boot variables and " +
			"the components named by the event log.",
	}
	return fields
}

func (b *backend) readBaseline(ctx context.Context, req *logical.Request, d *framework.FieldData) (*logical.Response, error) {
	bl, err := load[baseline](ctx, req.Storage, baselinePrefix+d.Get("name").(string))
	if err != nil || bl == nil {
		return nil, err
	}
	entries := []map[string]any{}
	for i := range bl.Entries {
		entry, err := toResponseData(&bl.Entries[i])
		if err != nil {
			return nil, err
		}
		entry["state_id"] = bl.Entries[i].State.ID()
		entries = append(entries, entry)
	}
	data := map[string]any{"entries": entries, "pcr_digests": nonNilCopy(bl.PCRDigests), "components": nonNilCopy(bl.Components)}
	for variable, name := range secureBootKeyFields {
		data[name] = nonNilCopy(bl.Keys[variable])
	}
	return &logical.Response{Data: data}, nil
}

// nonNilCopy returns a non-nil copy of items, so that JSON encodes an empty list as [] instead of
// null.
func nonNilCopy(items []string) []string { return append([]string{}, items...) }

func (b *backend) writeBaseline(ctx context.Context, req *logical.Request, d *framework.FieldData) (*logical.Response, error) {
	key := baselinePrefix + d.Get("name").(string)
	return b.updateBaseline(ctx, req, key, func(_ logical.Storage, bl *baseline) error {
		bl.applyFields(d)
		return nil
	})
}

// updateBaseline loads or creates a baseline, applies update to it, validates it and stores it, all
// in one transaction.
func (b *backend) updateBaseline(
	ctx context.Context, req *logical.Request, key string, update func(logical.Storage, *baseline) error,
) (*logical.Response, error) {
	if len(key) > len(baselinePrefix)+maxRoleNameLength {
		return logical.ErrorResponse("baseline name is too long: at most %d bytes", maxRoleNameLength), nil
	}
	b.recordsMu.Lock()
	defer b.recordsMu.Unlock()
	return responseForWrite(b.transact(ctx, req.Storage, func(s logical.Storage) error {
		bl, err := load[baseline](ctx, s, key)
		if err != nil {
			return err
		}
		if bl == nil {
			bl = &baseline{Keys: map[string][]string{}}
		}
		if err := update(s, bl); err != nil {
			return err
		}
		if err := bl.Check(); err != nil {
			return userError(err.Error())
		}
		return save(ctx, s, key, bl)
	}))
}

// applyFields copies the fields that are set in d into the baseline, and deletes the entries listed
// in remove.
func (bl *baseline) applyFields(d *framework.FieldData) {
	lower := func(v any) []string {
		digests := []string{}
		for _, text := range v.([]string) {
			digests = append(digests, strings.ToLower(text))
		}
		return digests
	}
	if v, ok := d.GetOk("pcr_digests"); ok {
		bl.PCRDigests = lower(v)
	}
	if v, ok := d.GetOk("components"); ok {
		bl.Components = lower(v)
	}
	for variable, name := range secureBootKeyFields {
		if v, ok := d.GetOk(name); ok {
			if bl.Keys == nil {
				bl.Keys = map[string][]string{}
			}
			bl.Keys[variable] = lower(v)
		}
	}
	if v, ok := d.GetOk("remove"); ok {
		remove := lower(v)
		bl.Entries = slices.DeleteFunc(bl.Entries, func(e bootpolicy.Entry) bool { return slices.Contains(remove, e.State.ID()) })
	}
}

func (b *backend) deleteBaseline(ctx context.Context, req *logical.Request, d *framework.FieldData) (*logical.Response, error) {
	name := d.Get("name").(string)
	b.recordsMu.Lock()
	defer b.recordsMu.Unlock()
	var roles []string
	resp, err := responseForWrite(b.transact(ctx, req.Storage, func(s logical.Storage) (err error) {
		if roles, err = rolesUsingBaseline(ctx, s, name); err != nil {
			return err
		}
		return s.Delete(ctx, baselinePrefix+name)
	}))
	if err == nil && len(roles) > 0 {
		resp.AddWarning("baseline " + name + " now accepts nothing, but is still used by roles: " + strings.Join(roles, ", "))
	}
	return resp, err
}

// rolesUsingBaseline returns the names of the roles that refer to the baseline.
func rolesUsingBaseline(ctx context.Context, s logical.Storage, baseline string) (roles []string, err error) {
	names, err := s.ListPage(ctx, rolePrefix, "", -1)
	if err != nil {
		return nil, err
	}
	for _, name := range names {
		r, err := load[role](ctx, s, rolePrefix+name)
		if err != nil {
			return nil, err
		}
		if r != nil && slices.Contains(r.Baselines, baseline) {
			roles = append(roles, name)
		}
	}
	return roles, nil
}

func (b *backend) pathBaselinePromote() *framework.Path {
	return &framework.Path{
		Pattern: baselinePrefix + framework.GenericNameRegex("name") + "/promote",
		DisplayAttrs: &framework.DisplayAttributes{
			OperationPrefix: operationPrefix, OperationVerb: "promote", OperationSuffix: "baseline",
		},
		Fields: map[string]*framework.FieldSchema{
			"name": {Type: framework.TypeLowerCaseString, Description: "Name of the baseline. It is created if it does not exist."},
			"host": {Type: framework.TypeString, Required: true, Description: "Host whose boot state is added."},
			"role": {Type: framework.TypeLowerCaseString, Required: true, Description: "Role under which the host's boot state was checked."},
			"state_id": {Type: framework.TypeString, Required: true, Description: "The state_id from the host's verdict. The " +
				"request fails if the host has booted into another state since, or if the verdict is about another " +
				"TPM."},
			"ttl": {Type: framework.TypeDurationSecond, Description: "How long the entry is valid, at most ten years. With 0, it never expires."},
		},
		Operations: map[logical.Operation]framework.OperationHandler{
			logical.UpdateOperation: newWriteOperation(b.promoteToBaseline, "Add a host's current boot state to a baseline."),
		},
		HelpSynopsis:    promoteSynopsis,
		HelpDescription: baselineDescription,
	}
}

func (b *backend) promoteToBaseline(ctx context.Context, req *logical.Request, d *framework.FieldData) (*logical.Response, error) {
	hostName := d.Get("host").(string)
	stateID := strings.ToLower(d.Get("state_id").(string))
	ttl, ok := boundedSeconds(d.Get("ttl").(int), maxEntryTTL)
	if !ok {
		return logical.ErrorResponse("ttl must be between 0 and %s", maxEntryTTL), nil
	}
	key := baselinePrefix + d.Get("name").(string)
	return b.updateBaseline(ctx, req, key, func(s logical.Storage, bl *baseline) error {
		verdict, err := loadCurrentTPMVerdict(ctx, s, hostName, d.Get("role").(string))
		if err != nil {
			return err
		}
		if verdict.State.ID() != stateID {
			return userError("the host has booted into another state since you read its verdict: read the verdict again")
		}
		if reason := verdict.State.Unmeasured(); reason != "" {
			return userErrorf("a baseline cannot be made from the boot of %s: %s", hostName, reason)
		}
		now := b.wallClock().UTC().Truncate(time.Second)
		entry := bootpolicy.Entry{State: *verdict.State, From: hostName, Added: now}
		if ttl > 0 {
			entry.Expires = now.Add(ttl)
		}
		bl.Entries = slices.DeleteFunc(bl.Entries, func(e bootpolicy.Entry) bool { return e.State.ID() == stateID })
		bl.Entries = append(bl.Entries, entry)
		return nil
	})
}

// loadCurrentTPMVerdict returns the stored verdict for a host and role. It returns a userError if
// there is no verdict, or if the verdict is not about the host's current TPM.
func loadCurrentTPMVerdict(ctx context.Context, s logical.Storage, name, role string) (*verdictRecord, error) {
	verdict, err := load[verdictRecord](ctx, s, verdictPrefix+name+"/"+role)
	if err != nil {
		return nil, err
	}
	if verdict == nil || verdict.State == nil {
		return nil, userError("no verdict for this host and role: the host has to log in first")
	}
	h, err := load[host](ctx, s, hostPrefix+name)
	if err != nil {
		return nil, err
	}
	if h == nil {
		return nil, userErrorf("host %s does not exist: the verdict is about %s, whose login was refused. If this is the right "+
			"machine, create host %s and let it log in again", name, cmp.Or(string(verdict.TPMID), "a TPM"), name)
	}
	belongs, err := verdict.belongsTo(ctx, s, h, role)
	if err == nil && !belongs {
		err = userErrorf("the verdict is not about the current TPM of host %s: the host has to log in first", name)
	}
	return verdict, err
}

const (
	baselineSynopsis    = "Manage baselines, which list the boot states that hosts may have."
	promoteSynopsis     = "Add a host's current boot state to a baseline."
	baselineDescription = `
A baseline lists the boot states that hosts may have. It holds up to 24 entries, each
promoted from a host's verdict and valid until it expires. It also holds lists of digests
that you write yourself.

A role refers to baselines by name, and accepts a boot if any of them contains it. A
deleted baseline accepts nothing.
`
)
