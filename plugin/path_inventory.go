// SPDX-License-Identifier: Apache-2.0

package plugin

import (
	"context"
	"fmt"
	"strings"
	"time"

	"github.com/openbao/openbao/sdk/v2/framework"
	"github.com/openbao/openbao/sdk/v2/logical"
)

// inventoryBatchSize is the maximum number of hosts per transaction. A host takes a few hundred
// bytes, so a batch stays far below OpenBao's size limit.
const inventoryBatchSize = 200

func (b *backend) pathInventory() *framework.Path {
	hostListField := func(qualifier string) *framework.FieldSchema {
		return &framework.FieldSchema{Type: framework.TypeStringSlice, Description: "Hosts " + qualifier + "."}
	}
	return &framework.Path{
		Pattern:      "inventory",
		DisplayAttrs: &framework.DisplayAttributes{OperationPrefix: operationPrefix, OperationVerb: "import", OperationSuffix: "inventory"},
		Fields: map[string]*framework.FieldSchema{
			"hosts": {
				Type: framework.TypeSlice, Required: true,
				Description: "Hosts to import: a list of objects with name and the fields of host/:name, the same list as " +
					"JSON text, or a CSV table whose first line names the fields.",
			},
			"dry_run": {Type: framework.TypeBool, Default: false, Description: "Show what would change without changing anything."},
		},
		Operations: map[logical.Operation]framework.OperationHandler{
			logical.UpdateOperation: &framework.PathOperation{
				Callback: b.importInventory, Summary: "Import many hosts.",
				ForwardPerformanceStandby: true, ForwardPerformanceSecondary: true,
				Responses: okResponses(map[string]*framework.FieldSchema{
					"created": hostListField("that were created"), "changed": hostListField("that were changed"),
					"unchanged": hostListField("that were already up to date"),
					"refused": {Type: framework.TypeMap, Description: "Hosts that cannot be imported, with the reason. If " +
						"there are any, nothing is changed, and without dry_run the request fails."},
					"dry_run": {Type: framework.TypeBool, Description: "Whether this was a dry run."},
				}),
			},
		},
		HelpSynopsis:    inventorySynopsis,
		HelpDescription: inventoryDescription,
	}
}

// importInventory first validates all entries without holding a lock, and then writes them in
// batches. If the request runs out of time, the error reports how many hosts were written.
func (b *backend) importInventory(ctx context.Context, req *logical.Request, d *framework.FieldData) (*logical.Response, error) {
	entries, err := parseInventory(d.Get("hosts").([]any))
	if err != nil {
		return responseForWrite(err)
	}
	deadline := importDeadline(ctx)
	plan := newImportPlan()
	for i, entry := range entries {
		if time.Now().After(deadline) {
			return logical.ErrorResponse("nothing was changed: only %d of %d hosts could be checked in time. Import at most %d at a time", i, len(entries), max(i/4, 1)), nil
		}
		if err := b.planEntry(ctx, req.Storage, plan, entry); err != nil {
			return nil, err
		}
	}
	dryRun := d.Get("dry_run").(bool)
	if !dryRun && len(plan.rejected) == 0 {
		if err := b.applyPlan(ctx, req.Storage, plan, deadline); err != nil {
			return nil, err
		}
	}
	missing, err := missingRoles(ctx, req.Storage, plan.roles())
	if err != nil {
		return nil, err
	}
	resp := plan.response(dryRun)
	warnMissingRoles(resp, missing)
	return plan.errorIfIncomplete(resp, dryRun), nil
}

// maxImportDuration limits an import to less than the one-minute timeout of OpenBao's clients.
const maxImportDuration = 45 * time.Second

// importDeadline returns the time at which an import must stop. It leaves a margin, so that the
// response arrives before OpenBao or the client abandons the request.
func importDeadline(ctx context.Context) time.Time {
	deadline, ok := ctx.Deadline()
	if !ok {
		return time.Now().Add(time.Hour)
	}
	remaining := time.Until(deadline)
	return time.Now().Add(min(remaining-remaining/4, maxImportDuration))
}

// planEntry validates one entry and adds it to the plan. Invalid input is recorded in the plan, so
// only storage errors are returned.
func (b *backend) planEntry(ctx context.Context, s logical.Storage, plan *importPlan, entry inventoryEntry) error {
	raw, _ := entry.fields.(map[string]any)
	if name, ok := raw["name"].(string); ok {
		raw["name"] = strings.ToLower(name) // host names from a Windows domain are upper case
	}
	d := &framework.FieldData{Raw: raw, Schema: hostFields()}
	if validationErr := validateEntry(raw, d); validationErr != nil {
		plan.rejected[fmt.Sprintf("line %d", entry.position)] = validationErr.Error()
		return nil //nolint:nilerr // invalid input is reported through the plan
	}
	p := plannedHost{name: d.Get("name").(string), fields: d}
	err := b.planHost(ctx, s, &p)
	if err == nil {
		err = plan.reserve(p.name, p.after)
	}
	return plan.add(p, err)
}

func validateEntry(raw map[string]any, d *framework.FieldData) error {
	if raw == nil {
		return userError("is not an object")
	}
	for field := range raw {
		if d.Schema[field] == nil {
			return userErrorf("has an unknown field %.40q", field)
		}
	}
	if err := d.Validate(); err != nil {
		return userError(err.Error())
	}
	return validateHostName(d.Get("name").(string))
}

const (
	inventorySynopsis    = "Import many hosts in one request."
	inventoryDescription = `
An entry for an existing host changes only the fields that it contains. Hosts that are not
listed stay unchanged. TPM IDs may omit the prefix sha256-, and fingerprints may contain
colons.

OpenBao accepts about a thousand strings in one request. For a longer list, pass the JSON
array as one string, or pass a CSV table whose first line names the fields. CSV may have a
byte-order mark or be in UTF-16, as spreadsheets save it. Empty cells are ignored. Separate
several values in one cell with spaces, commas or semicolons.

All entries are checked first. A refusal has status 400, and the reasons in data.

The hosts are then written in batches, and each is checked again. If that fails, or takes
longer than 45 seconds, the error says how many hosts were written. Import the same list
again to continue. Warnings name any unknown roles, and any hosts whose TPM has changed.
`
)
